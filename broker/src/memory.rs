//! [`MemoryBroker`]: a broker inside the process.

use std::sync::Arc;

use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{broadcast, watch};
use weft::broker::{Broker, BrokerError, Session};

/// The number of messages by which a subscriber can fall behind before it loses some.
const BACKLOG_MAX: usize = 4_096;

/// A channel's name and a payload.
type Published = Arc<(String, Vec<u8>)>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Running,
    Paused,
    Stopped,
}

/// A broker that connects the peers of one process, for tests. Clones share the broker.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let broker = weft_broker::MemoryBroker::new();
/// let a = weft::Mesh::builder("shop").broker(broker.clone()).start().await?;
/// let b = weft::Mesh::builder("shop").broker(broker.clone()).start().await?;
/// assert!(a.ready().await && b.ready().await);
/// broker.stop(); // Reads with a staleness bound will miss until `resume`.
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct MemoryBroker {
    messages: broadcast::Sender<Published>,
    state: watch::Sender<State>,
}

impl Default for MemoryBroker {
    fn default() -> Self {
        Self::new()
    }
}

impl MemoryBroker {
    /// Creates a running broker.
    #[must_use]
    pub fn new() -> Self {
        let messages = broadcast::Sender::new(BACKLOG_MAX);
        Self { messages, state: watch::Sender::new(State::Running) }
    }

    /// Closes all connections and refuses new ones, like a server that has crashed.
    pub fn stop(&self) {
        self.state.send_replace(State::Stopped);
    }

    /// Stops moving messages but keeps the connections open, like a server that hangs.
    pub fn pause(&self) {
        self.state.send_replace(State::Paused);
    }

    /// Ends a [`stop`](Self::stop) or [`pause`](Self::pause).
    pub fn resume(&self) {
        self.state.send_replace(State::Running);
    }

    /// Publishes a message, like another client of the broker.
    pub fn publish(&self, channel: impl Into<String>, payload: impl Into<Vec<u8>>) {
        // This fails only if there is no subscriber.
        let _ = self.messages.send(Arc::new((channel.into(), payload.into())));
    }

    /// Subscribes to every channel. Each message is a channel's name and a payload.
    #[must_use]
    pub fn subscribe(&self) -> broadcast::Receiver<Arc<(String, Vec<u8>)>> {
        self.messages.subscribe()
    }

    /// Waits for the end of a pause. Fails if the broker is stopped.
    async fn wait_until_running(&self) -> Result<(), BrokerError> {
        match self.state.subscribe().wait_for(|&state| state != State::Paused).await.as_deref() {
            Ok(State::Running) => Ok(()),
            _ => Err(BrokerError::unavailable("the broker is stopped")),
        }
    }
}

impl Broker for MemoryBroker {
    fn address(&self) -> String {
        "memory".to_owned()
    }

    fn is_local(&self) -> bool {
        true
    }

    async fn run(&self, session: &Session) -> Result<(), BrokerError> {
        let mut incoming = self.subscribe();
        loop {
            self.wait_until_running().await?;
            let mut states = self.state.subscribe();
            let outage = async { drop(states.wait_for(|&state| state != State::Running).await) };
            // A message can be ready together with an outage that began before it was sent.
            tokio::select! {
                () = outage => {}
                messages = session.outgoing() => {
                    self.wait_until_running().await?;
                    messages.into_iter().for_each(|sent| self.publish(sent.channel, sent.payload));
                }
                message = incoming.recv() => match message {
                    Ok(message) => {
                        self.wait_until_running().await?;
                        session.deliver(&message.0, &message.1);
                    }
                    Err(RecvError::Lagged(_)) => {}
                    Err(RecvError::Closed) => return Ok(()),
                },
            }
        }
    }
}
