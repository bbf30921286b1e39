//! [`NatsBroker`]: carries a mesh over core NATS.

use std::task::Poll;

use async_nats::{Client, Subscriber};
use futures_util::StreamExt as _;
use tokio::task::coop::unconstrained;
use weft::broker::{Broker, BrokerError, Session};

use super::connection::Connection;
use super::options::check_url;
use crate::ServerUrl;

/// The size of the largest message of a session.
const PAYLOAD_BYTES_MAX: usize = 64 * 1024;

/// An adapter for NATS. Each channel is a subject under `weft.`. JetStream is not needed.
///
/// | URL | Authentication |
/// | --- | --- |
/// | `nats://HOST[:PORT][,HOST...]` | None. The default port is 4222. |
/// | `nats://USER:PASSWORD@HOST` | User and password |
/// | `nats://TOKEN@HOST`, or `password_file` without a user | Token |
/// | `nats://HOST?nkey_file=PATH` | NKey seed |
/// | `nats://HOST?credentials_file=PATH` | User JWT and seed |
///
/// `nats+tls://` and `tls://` require TLS, with the certificate options of [`ServerUrl`]. Add
/// `tls_first=true` if the server or a proxy expects the handshake before the server's greeting.
///
/// A peer tries the servers in order, 200 ms apart, and uses the first that responds.
///
/// # Examples
///
/// ```no_run
/// # async fn example(key: weft::Key) -> Result<(), Box<dyn std::error::Error>> {
/// let broker = weft_broker::NatsBroker::new("nats://nats-1,nats-2".parse()?)?;
/// let mesh = weft::Mesh::builder("shop").broker(broker).key(key).start().await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct NatsBroker {
    url: ServerUrl,
}

impl NatsBroker {
    /// Creates an adapter, without connecting.
    ///
    /// # Errors
    ///
    /// Returns an error if `url` is not a NATS URL, or a file that it names cannot be used.
    pub fn new(url: ServerUrl) -> Result<Self, BrokerError> {
        check_url(&url, &[])?;
        if !url.path().is_empty() {
            return Err(BrokerError::misconfigured(
                "invalid URL: a NATS broker has no path; write nats://HOST:PORT",
            ));
        }
        Ok(Self { url })
    }
}

impl Broker for NatsBroker {
    fn address(&self) -> String {
        self.url.to_string()
    }

    fn is_local(&self) -> bool {
        self.url.is_local()
    }

    // The client's `no_echo` would save the return of each own broadcast, but it would also stop
    // the probes. A second connection for those would no longer test the one that carries the data.
    async fn run(&self, session: &Session) -> Result<(), BrokerError> {
        let mut connection = Connection::open(&self.url).await?;
        let client = connection.client.clone();
        if client.max_payload() < PAYLOAD_BYTES_MAX {
            return Err(BrokerError::misconfigured(format_args!(
                "NATS accepts messages of only {} bytes; raise its `max_payload` to \
                 {PAYLOAD_BYTES_MAX} or more",
                client.max_payload()
            )));
        }
        let mut subscriptions = Vec::new();
        for channel in session.channels() {
            let subscription = client.subscribe(channel.clone()).await;
            subscriptions.push(subscription.map_err(BrokerError::unavailable)?);
        }
        tokio::select! {
            biased;
            failure = connection.failure() => Err(failure),
            // With Tokio's budget of 128 messages per turn, the client would fill the queues faster
            // than this empties them. The client runs on the same thread, so each turn ends.
            () = unconstrained(receive(&mut subscriptions, session)) => Ok(()),
            result = publish(&client, session) => result,
        }
    }
}

/// Delivers messages until a subscription ends.
///
/// The client has a queue for each subscription, which loses the order between them. Broadcasts go
/// first, so that a heartbeat in the mailbox does not overtake the records that it announces.
async fn receive(subscriptions: &mut [Subscriber], session: &Session) {
    std::future::poll_fn(|context| {
        for subscription in &mut *subscriptions {
            while let Poll::Ready(message) = subscription.poll_next_unpin(context) {
                let Some(message) = message else { return Poll::Ready(()) };
                session.deliver(&message.subject, &message.payload);
            }
        }
        Poll::Pending
    })
    .await;
}

async fn publish(client: &Client, session: &Session) -> Result<(), BrokerError> {
    loop {
        for message in session.outgoing().await {
            let queued = client.publish(message.channel, message.payload.into()).await;
            queued.map_err(BrokerError::unavailable)?;
        }
        // This waits for the socket, not for the server. A backlog then stays in the session's
        // queue, which is limited in bytes and age.
        client.flush().await.map_err(BrokerError::unavailable)?;
    }
}
