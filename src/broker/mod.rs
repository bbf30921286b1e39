//! Message brokers as a transport, for networks that carry no UDP between peers.
//!
//! ```no_run
//! # use weft::{Key, StartError, broker::Broker};
//! # async fn example(broker: impl Broker, key: Key) -> Result<(), StartError> {
//! let mesh = weft::Mesh::builder("shop").broker(broker).key(key).start().await?;
//! # Ok(()) }
//! ```
//!
//! Weft treats a broker as an unreliable network with named channels. The broker may lose,
//! duplicate, reorder and delay messages, and it sees only encrypted packets. Repair and staleness
//! bounds work as they do over UDP.
//!
//! The `weft-broker` crate has adapters for Redis, NATS and Kafka. Pass one to
//! [`MeshBuilder::broker`](crate::MeshBuilder::broker), or implement [`Broker`] for another server.

mod connection;
mod endpoint;
mod envelope;
mod error;
mod session;
mod state;
mod witness;

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;

pub(crate) use self::connection::confirm_probe;
pub(crate) use self::endpoint::{Endpoint, EndpointConfig};
pub(crate) use self::envelope::{BODY_BYTES_MAX, Mailbox, Received, Recipient};
pub use self::error::BrokerError;
pub use self::session::{Message, Session};

/// An adapter for a publish/subscribe server.
///
/// An adapter only connects, subscribes and moves bytes. Weft does the rest: it bounds the queues,
/// detects a stalled connection, reconnects with backoff and discards foreign messages.
///
/// # Examples
///
/// An adapter over a broadcast channel, which connects the peers of one process:
///
/// ```
/// use tokio::sync::broadcast;
/// use weft::broker::{Broker, BrokerError, Message, Session};
///
/// #[derive(Clone)]
/// struct Bus(broadcast::Sender<Message>);
///
/// impl Broker for Bus {
///     fn address(&self) -> String {
///         "bus".to_owned()
///     }
///
///     async fn run(&self, session: &Session) -> Result<(), BrokerError> {
///         let mut subscription = self.0.subscribe();
///         loop {
///             tokio::select! {
///                 messages = session.outgoing() => {
///                     messages.into_iter().for_each(|message| drop(self.0.send(message)));
///                 }
///                 message = subscription.recv() => {
///                     let message = message.map_err(BrokerError::unavailable)?;
///                     session.deliver(&message.channel, &message.payload);
///                 }
///             }
///         }
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let bus = Bus(broadcast::Sender::new(1024));
/// let mesh = weft::Mesh::builder("shop").broker(bus).key(weft::new_key()?).start().await?;
/// assert!(mesh.status().broker.is_some_and(|broker| broker.connected));
/// # Ok(()) }
/// ```
pub trait Broker: Send + Sync + 'static {
    /// Returns the server's address for status and logs. It must not contain a secret.
    fn address(&self) -> String;

    /// Returns `true` if the server is on this host. A mesh over any other server needs a
    /// [key](crate::MeshBuilder::key). Defaults to `false`.
    fn is_local(&self) -> bool {
        false
    }

    /// Runs one connection: subscribes to the session's [channels](Session::channels), then
    /// publishes its [outgoing](Session::outgoing) messages and [delivers](Session::deliver) the
    /// incoming ones until the connection ends.
    ///
    /// Weft calls this again after it returns or panics, and cancels it if the connection stalls.
    /// Each call runs on the thread `weft-broker`, in a new single-threaded Tokio runtime, so the
    /// tasks that it spawns end with it. Its `tracing` events do not reach the application's subscriber.
    ///
    /// Every ten seconds, a second thread makes a brief call with another session. It checks that a
    /// new connection still reaches the same server, so each call should open its own.
    ///
    /// # Errors
    ///
    /// Returns the reason why the connection failed, without secrets.
    fn run(&self, session: &Session) -> impl Future<Output = Result<(), BrokerError>>;
}

type Running<'a> = Pin<Box<dyn Future<Output = Result<(), BrokerError>> + 'a>>;

/// The object-safe form of [`Broker::run`].
trait Run: Send + Sync {
    fn run_boxed<'a>(&'a self, session: &'a Session) -> Running<'a>;
}

impl<B: Broker> Run for B {
    fn run_boxed<'a>(&'a self, session: &'a Session) -> Running<'a> {
        Box::pin(self.run(session))
    }
}

/// A [`Broker`] of any type, for choosing one at run time. Clones share the adapter.
#[derive(Clone)]
pub struct DynBroker {
    adapter: Arc<dyn Run>,
    pub(crate) address: String,
    pub(crate) is_local: bool,
}

impl DynBroker {
    /// Wraps an adapter.
    pub fn new(broker: impl Broker) -> Self {
        Self { address: broker.address(), is_local: broker.is_local(), adapter: Arc::new(broker) }
    }
}

impl Broker for DynBroker {
    fn address(&self) -> String {
        self.address.clone()
    }

    fn is_local(&self) -> bool {
        self.is_local
    }

    async fn run(&self, session: &Session) -> Result<(), BrokerError> {
        self.adapter.run_boxed(session).await
    }
}

impl fmt::Debug for DynBroker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Broker").field(&self.address).finish()
    }
}

#[cfg(test)]
mod tests;
