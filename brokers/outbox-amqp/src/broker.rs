//! Where a broker is, how to log in, and how it names its queues and topics.

use crate::{
    fault::{self, Fault, Kind},
    service_bus::{ConnectionString, Credential, is_entity},
};
use fe2o3_amqp::{
    sasl_profile::SaslProfile,
    types::{
        messaging::{Source, Target},
        primitives::Symbol,
    },
};
use outbox_core::{
    publish::PublishError,
    spi::{HIDDEN_ADDRESS, without_login},
};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use std::{
    fmt,
    sync::{Arc, atomic::AtomicUsize},
};
use url::Url;

const PORT: u16 = 5672;
const TLS_PORT: u16 = 5671;

/// The maximum length of a queue or topic name. This is RabbitMQ's limit; that of Service Bus is only slightly higher.
const MAX_NAME_BYTES: usize = 255;

/// The characters of a queue name that must be percent-encoded in a RabbitMQ address.
const ESCAPED_CHARACTERS: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Product {
    ServiceBus,
    Artemis,
    RabbitMq,
}

impl fmt::Display for Product {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ServiceBus => "Service Bus",
            Self::Artemis => "Artemis",
            Self::RabbitMq => "RabbitMQ",
        })
    }
}

#[derive(Clone)]
pub(crate) struct Broker {
    pub(crate) product: Product,
    pub(crate) addresses: Vec<Address>,
    /// The index in `addresses` at which the next connection attempt starts. It wraps around.
    pub(crate) preferred: Arc<AtomicUsize>,
    /// Certificate authorities to trust in addition to the system's, as PEM.
    pub(crate) authorities: Option<String>,
    /// The source of the tokens that authorize links on Service Bus. `None` for other brokers.
    pub(crate) credential: Option<Credential>,
    /// The only queue or topic for which the connection string is valid.
    pub(crate) entity: Option<String>,
}

#[derive(Clone)]
pub(crate) struct Address {
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) is_encrypted: bool,
    pub(crate) login: SaslProfile,
    /// The hostname that is sent in the AMQP `open` frame. RabbitMQ reads its virtual host from this field.
    pub(crate) virtual_host: String,
    /// The address as it appears in errors and `Debug` output, without credentials.
    pub(crate) display_name: String,
}

/// A queue, a topic or a subscription.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    /// The name that identifies the node in errors, logs and Service Bus tokens.
    pub(crate) name: String,
    pub(crate) address: String,
    /// The expected kind of node, `queue` or `topic`. Set only for Artemis, which rejects a link to another kind.
    capability: Option<&'static str>,
}

impl Node {
    pub(crate) fn target(&self) -> Target {
        Target { address: Some(self.address.clone()), capabilities: self.capabilities(), ..Target::default() }
    }

    pub(crate) fn source(&self) -> Source {
        Source { address: Some(self.address.clone()), capabilities: self.capabilities(), ..Source::default() }
    }

    fn capabilities<T: From<Vec<Symbol>>>(&self) -> Option<T> {
        self.capability.map(|capability| vec![Symbol::from(capability)].into())
    }
}

impl Broker {
    pub(crate) fn at(product: Product, list: &str) -> Result<Self, PublishError> {
        // A password can contain a comma, so split only at commas that are followed by a scheme.
        let commas = list.match_indices(',').map(|(at, _)| at);
        let begins_address =
            |at: &usize| ["amqp://", "amqps://"].iter().any(|s| list[at + 1..].trim_start().starts_with(s));
        let mut addresses = Vec::new();
        let mut start = 0;
        for end in commas.filter(begins_address).chain([list.len()]) {
            addresses.push(parse(product, list[start..end].trim()).ok_or_else(|| {
                PublishError::rejected(format!(
                    "the address of {product} is invalid; write it like amqp://user:password@127.0.0.1:5672, without parameters, and percent-encode its password"
                ))
            })?);
            start = end + 1;
        }
        if addresses.len() > 1
            && addresses.iter().any(|address| matches!(address.login, SaslProfile::Anonymous))
        {
            // The comma may be part of a password, whose beginning was then parsed as a host and a port.
            for address in &mut addresses {
                HIDDEN_ADDRESS.clone_into(&mut address.display_name);
            }
        }
        Ok(Self {
            product,
            addresses,
            preferred: Arc::default(),
            authorities: None,
            credential: None,
            entity: None,
        })
    }

    pub(crate) fn service_bus(text: &str, credential: Option<Credential>) -> Result<Self, PublishError> {
        let ConnectionString { host, port, is_emulator, entity, credential } =
            ConnectionString::parse(text, credential).map_err(|problem| {
                PublishError::rejected(format!("the connection string of Service Bus is invalid: {problem}"))
            })?;
        let port = port.unwrap_or(if is_emulator { PORT } else { TLS_PORT });
        let virtual_host = host.clone();
        let display_name = format!("{host}:{port}");
        let address = Address {
            host,
            port,
            is_encrypted: !is_emulator,
            login: SaslProfile::Anonymous,
            virtual_host,
            display_name,
        };
        Ok(Self {
            product: Product::ServiceBus,
            addresses: vec![address],
            preferred: Arc::default(),
            authorities: None,
            credential: Some(credential),
            entity,
        })
    }

    /// Checks that `name` is a valid queue or topic name on this broker.
    pub(crate) fn check_name(&self, name: &str) -> fault::Result<()> {
        let rule = if !(1..=MAX_NAME_BYTES).contains(&name.len()) || name.contains(char::is_control) {
            "use 1 to 255 bytes, and no control characters"
        } else if self.product == Product::ServiceBus && !is_entity(name) {
            "use letters, digits and . - _ /"
        } else {
            return Ok(());
        };
        Err(Fault::new(
            Kind::Invalid,
            format!("{name:?} can't be the name of a queue or topic of {}; {rule}", self.product),
        ))
    }

    pub(crate) fn queue(&self, name: &str) -> Node {
        self.node(name, Some("queue"))
    }

    /// Returns the node called `name`, addressed in this broker's syntax. `capability` is `queue` or `topic`, or `None`
    /// if the kind is unknown.
    pub(crate) fn node(&self, name: &str, capability: Option<&'static str>) -> Node {
        let address = if self.product == Product::RabbitMq && !name.starts_with("/exchanges/") {
            format!("/queues/{}", utf8_percent_encode(name, ESCAPED_CHARACTERS))
        } else {
            name.to_owned()
        };
        Node {
            name: name.to_owned(),
            address,
            capability: if self.product == Product::Artemis { capability } else { None },
        }
    }

    pub(crate) fn subscription(&self, topic: &str, subscription: &str) -> Node {
        match self.product {
            Product::ServiceBus => self.node(&format!("{topic}/Subscriptions/{subscription}"), None),
            Product::Artemis => self.node(&format!("{topic}::{subscription}"), Some("topic")),
            Product::RabbitMq => self.queue(subscription),
        }
    }
}

fn parse(product: Product, address: &str) -> Option<Address> {
    let url = Url::parse(address).ok().filter(|url| ["amqp", "amqps"].contains(&url.scheme()))?;
    let decoded = |text| Some(percent_decode_str(text).decode_utf8().ok()?.into_owned());
    let is_encrypted = url.scheme() == "amqps";
    let path = decoded(url.path().trim_start_matches('/'))?;
    // An unencoded special character in a password could get its beginning parsed as the host and the port.
    let is_unambiguous =
        without_login(address).is_some() && url.query().is_none() && url.fragment().is_none();
    if !is_unambiguous || (product != Product::RabbitMq && !path.is_empty()) {
        return None;
    }
    let host = url.host_str().filter(|host| !host.is_empty())?;
    let port = url.port().unwrap_or(if is_encrypted { TLS_PORT } else { PORT });
    let login = match (url.username(), url.password()) {
        ("", None) => SaslProfile::Anonymous,
        (user, password) => {
            SaslProfile::Plain { username: decoded(user)?, password: decoded(password.unwrap_or_default())? }
        }
    };
    let display_name = format!("{host}:{port}");
    let host = host.trim_matches(['[', ']']).to_owned();
    let virtual_host = if path.is_empty() { host.clone() } else { format!("vhost:{path}") };
    Some(Address { host, port, is_encrypted, login, virtual_host, display_name })
}

#[cfg(test)]
mod tests {
    use super::{Broker, Product, SaslProfile};

    #[test]
    fn a_list_has_logins_ports_and_virtual_hosts() {
        let broker =
            Broker::at(Product::RabbitMq, "amqp://ann:a,b%2F@one/%2Fshop, amqps://ann:x@[::1]").unwrap();
        let [one, two] = &broker.addresses[..] else { panic!("two addresses") };
        assert!(matches!(&one.login, SaslProfile::Plain { password, .. } if password == "a,b/"));
        assert_eq!(
            (&*one.display_name, &*one.virtual_host, one.is_encrypted),
            ("one:5672", "vhost:/shop", false)
        );
        assert_eq!((&*two.host, two.port, two.is_encrypted), ("::1", 5671, true));
        for invalid in
            ["", "host:5672", "tcp://host:61616", "amqp://", "amqp://host/queue", "amqp://host?ssl=true"]
        {
            assert!(Broker::at(Product::Artemis, invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn the_name_of_a_queue_of_rabbitmq_stays_text() {
        let broker = Broker::at(Product::RabbitMq, "amqp://host").unwrap();
        assert_eq!(broker.queue("a/b%ü").address, "/queues/a%2Fb%25%C3%BC");
        assert_eq!(broker.queue("/exchanges/orders/placed").address, "/exchanges/orders/placed");
    }
}
