//! Sends mails. Add the client of your provider here.

use outbox_seaorm::MessageId;

#[derive(Clone, Debug)]
pub struct Mail {
    /// The same for each attempt. Pass it to your provider as the idempotency key, because a handler can run again after a crash.
    pub id: MessageId,
    pub to: String,
    pub text: String,
}

#[derive(Clone)]
pub enum Mailer {
    /// Writes each mail to the log.
    Log,
    /// Passes each mail to a test.
    #[cfg(test)]
    Channel(std::sync::mpsc::Sender<Mail>),
    /// Lets a test decide whether each mail is sent.
    #[cfg(test)]
    Function(std::sync::Arc<dyn Fn(Mail) -> std::io::Result<()> + Send + Sync>),
}

impl Mailer {
    #[allow(clippy::unnecessary_wraps, reason = "a real provider can fail")]
    pub async fn send(&self, mail: Mail) -> std::io::Result<()> {
        match self {
            Self::Log => tracing::info!(id = %mail.id, to = mail.to, text = mail.text, "mail"),
            #[cfg(test)]
            Self::Channel(sent) => sent.send(mail).map_err(std::io::Error::other)?,
            #[cfg(test)]
            Self::Function(send) => send(mail)?,
        }
        Ok(())
    }
}
