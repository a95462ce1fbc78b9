//! Puts the payload of each arriving frame into a data section of its own.

use super::sections::{code, split};
use fe2o3_amqp::types::{
    definitions::Role,
    performatives::{Attach, Open},
};
use parking_lot::Mutex;
use std::{io, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, DuplexStream},
    time::Instant,
};

/// The bytes that start an AMQP data section. A four-byte length follows them.
const DATA: [u8; 4] = [0x00, 0x53, 0x75, 0xb0];

/// The bytes that `wrap` adds to an incoming frame by enclosing its payload in an AMQP data section. The client's frame
/// size limit must exceed the limit announced to the broker by this amount.
pub(crate) const WRAP_BYTES: u32 = 8;

/// The client's names for the sending and the receiving link of a link pair. Both links must have one name, which AMQP allows and
/// the client doesn't. So the broker sees the first name for both. The names have the same length.
pub(crate) const LINK_PAIR: [&str; 2] = ["outbox-pair-0", "outbox-pair-1"];

/// A limit for outgoing frames that only distinguishes them from the protocol header, which is a greater number.
const MAX_OUTGOING_BYTES: u32 = u32::from_be_bytes(*b"AMQP") - 1;

const HEADER_BYTES: usize = 8;
const OPEN: u8 = 0x10;
const ATTACH: u8 = 0x12;
const TRANSFER: u8 = 0x14;

/// The minimum size at which an incoming frame counts as part of a large message. Such a frame extends the timeouts of
/// other responses, which queue behind it.
const LARGE_FRAME_BYTES: usize = 8 * 1024;
/// The time allowed for the rest of a large frame to arrive after its header.
const LARGE_FRAME_TIMEOUT: Duration = Duration::from_secs(8);

/// Tracks until when the connection is busy receiving large messages, in order to extend timeouts. On a slow network,
/// all other responses queue behind such messages.
#[derive(Default)]
pub(crate) struct Traffic(Mutex<Option<Instant>>);

impl Traffic {
    fn set_busy_until(&self, end: Instant) {
        *self.0.lock() = Some(end);
    }

    /// Awaits `future` with a timeout that restarts after each frame of a large message. Returns `None` on timeout.
    pub(crate) async fn timeout<T>(&self, limit: Duration, future: impl Future<Output = T>) -> Option<T> {
        let mut future = std::pin::pin!(future);
        let started = Instant::now();
        loop {
            if let Ok(output) = tokio::time::timeout(limit, &mut future).await {
                return Some(output);
            }
            let end = self.0.lock().unwrap_or(started);
            if end.elapsed() >= limit {
                return None;
            }
        }
    }
}

/// Spawns a task that proxies `socket` and wraps the payload of each incoming transfer in a data section. Returns the
/// client's end of the proxy. The task ends when the socket closes or the client drops its end.
pub(crate) fn wrap(
    socket: impl AsyncRead + AsyncWrite + Send + 'static,
    max_frame_bytes: u32,
    traffic: Arc<Traffic>,
) -> DuplexStream {
    let (client, own) = tokio::io::duplex(2 * max_frame_bytes as usize);
    let (from_broker, to_broker) = tokio::io::split(socket);
    let (from_client, to_client) = tokio::io::split(own);
    tokio::spawn(async move {
        // The client sees only the end of its stream, whichever direction has failed.
        tokio::select! {
            biased;
            _ = incoming(BufReader::new(from_broker), to_client, max_frame_bytes, &traffic) => {}
            _ = outgoing(from_client, to_broker, max_frame_bytes) => {}
        }
    });
    client
}

async fn incoming(
    mut broker: impl AsyncRead + Unpin,
    mut client: impl AsyncWrite + Unpin,
    max_frame_bytes: u32,
    traffic: &Traffic,
) -> io::Result<()> {
    loop {
        let mut frame = header(&mut broker, max_frame_bytes).await?;
        let is_large = frame.len() >= LARGE_FRAME_BYTES;
        if is_large {
            traffic.set_busy_until(Instant::now() + LARGE_FRAME_TIMEOUT);
        }
        broker.read_exact(&mut frame[HEADER_BYTES..]).await?;
        if is_large {
            traffic.set_busy_until(Instant::now());
        }
        if let Some((TRANSFER, _, payload)) = parts(&frame) {
            let start = frame.len() - payload.len();
            let length = length_of(payload);
            frame.splice(start..start, DATA.into_iter().chain(length));
            let length = length_of(&frame);
            frame[..4].copy_from_slice(&length);
        }
        rename_link(&mut frame, &Role::Sender, LINK_PAIR[0], LINK_PAIR[1]);
        client.write_all(&frame).await?;
    }
}

/// Forwards the client's bytes to the broker, changing only the maximum frame size in the `open` frame, and a name of [`LINK_PAIR`].
async fn outgoing(
    mut client: impl AsyncRead + Unpin,
    mut broker: impl AsyncWrite + Unpin,
    max_frame_bytes: u32,
) -> io::Result<()> {
    loop {
        let mut frame = header(&mut client, MAX_OUTGOING_BYTES).await?;
        client.read_exact(&mut frame[HEADER_BYTES..]).await?;
        if let Some((OPEN, open, _)) = parts(&frame) {
            let mut open: Open = serde_amqp::from_slice(open).map_err(io::Error::other)?;
            open.max_frame_size = max_frame_bytes.into();
            let body = [&[2, 0, 0, 0], &*serde_amqp::to_vec(&open).map_err(io::Error::other)?].concat();
            frame = [&[0; 4], &*body].concat();
            let length = length_of(&frame);
            frame[..4].copy_from_slice(&length);
        }
        rename_link(&mut frame, &Role::Receiver, LINK_PAIR[1], LINK_PAIR[0]);
        broker.write_all(&frame).await?;
        broker.flush().await?;
    }
}

/// Replaces the link's name if the frame attaches the link `from` in this role.
fn rename_link(frame: &mut [u8], role: &Role, from: &str, to: &str) {
    if let Some((ATTACH, attach, _)) = parts(frame)
        && let Some(at) = frame.windows(from.len()).position(|bytes| bytes == from.as_bytes())
        && serde_amqp::from_slice::<Attach>(attach).is_ok_and(|link| link.name == from && link.role == *role)
    {
        frame[at..at + to.len()].copy_from_slice(to.as_bytes());
    }
}

/// Reads a frame header into a buffer that is sized for the whole frame. Bytes that aren't a valid frame header, such
/// as the protocol header, are returned eight at a time for the client to validate.
async fn header(stream: &mut (impl AsyncRead + Unpin), max_frame_bytes: u32) -> io::Result<Vec<u8>> {
    let mut header = [0; HEADER_BYTES];
    stream.read_exact(&mut header).await?;
    let length = u32::from_be_bytes([header[0], header[1], header[2], header[3]]);
    let mut frame = header.to_vec();
    if length <= max_frame_bytes {
        frame.resize(HEADER_BYTES.max(length as usize), 0);
    }
    Ok(frame)
}

/// Splits a frame into its performative's code, the encoded performative and the payload. Returns `None` for SASL
/// frames and empty frames.
fn parts(frame: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let [_, _, _, _, offset, 0, ..] = frame else { return None };
    let mut rest = frame.get(usize::from(*offset) * 4..)?;
    let performative = split(&mut rest)?;
    Some((code(performative)?.0, performative, rest))
}

fn length_of(bytes: &[u8]) -> [u8; 4] {
    u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_be_bytes()
}
