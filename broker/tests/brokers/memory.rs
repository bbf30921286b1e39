//! Runs the suite against the in-memory broker.

use std::pin::pin;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::stream::{self, BoxStream, StreamExt as _};
use weft::broker::{Broker, BrokerError, Session};
use weft_broker::{DynBroker, MemoryBroker};

use crate::suite::{Fixture, broker_status, suite};

impl Fixture for MemoryBroker {
    fn start() -> Self {
        Self::new()
    }

    fn broker(&self) -> DynBroker {
        DynBroker::new(self.clone())
    }

    fn kill(&mut self) {
        self.stop();
    }

    fn restart(&mut self) {
        Self::resume(self);
    }

    fn pause(&self) {
        Self::pause(self);
    }

    fn resume(&self) {
        Self::resume(self);
    }

    async fn publish(&self, channel: &str, payload: &[u8]) {
        Self::publish(self, channel, payload);
    }

    async fn subscribe(&self, channel: &str) -> BoxStream<'static, Vec<u8>> {
        let channel = channel.to_owned();
        let messages = stream::unfold(Self::subscribe(self), async |mut receiver| {
            Some((Arc::unwrap_or_clone(receiver.recv().await.ok()?), receiver))
        });
        messages
            .filter_map(move |(on, payload)| std::future::ready((on == channel).then_some(payload)))
            .boxed()
    }
}

suite!(MemoryBroker);

#[test]
fn servers_that_can_refer_to_other_hosts_are_not_local() {
    let is_local = |url| Broker::is_local(&weft_broker::from_url(url).unwrap());
    assert!(is_local("redis://localhost") && is_local("nats://localhost"));
    for url in ["redis+sentinel://localhost/main", "redis+cluster://localhost", "kafka://localhost"]
    {
        assert!(!is_local(url), "{url}");
    }
}

#[tokio::test]
async fn messages_sent_after_a_stop_or_pause_are_not_delivered() {
    /// Makes a connection see an outage and a later message in the same poll.
    struct Racing;

    impl Broker for Racing {
        fn address(&self) -> String {
            "racing".to_owned()
        }

        fn is_local(&self) -> bool {
            true
        }

        async fn run(&self, session: &Session) -> Result<(), BrokerError> {
            // `select!` polls its branches in random order.
            for outage in [MemoryBroker::stop, MemoryBroker::pause].repeat(50) {
                let broker = MemoryBroker::new();
                let mut connection = pin!(tokio::task::unconstrained(broker.run(session)));
                assert!(connection.as_mut().now_or_never().is_none());
                outage(&broker);
                broker.publish(&session.channels()[0], "late");
                connection.now_or_never();
            }
            MemoryBroker::new().run(session).await
        }
    }

    let peer = weft::Mesh::builder("shop").broker(Racing).start().await.unwrap();
    peer.refresh().await;
    assert_eq!(broker_status(&peer).foreign, 0);
}
