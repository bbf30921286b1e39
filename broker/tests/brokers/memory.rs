//! Runs the suite against the in-memory broker.

use std::sync::Arc;

use futures_util::stream::{self, BoxStream, StreamExt as _};
use weft_broker::{DynBroker, MemoryBroker};

use crate::suite::{Fixture, suite};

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
    let is_local = |url| weft_broker::Broker::is_local(&weft_broker::from_url(url).unwrap());
    assert!(is_local("redis://localhost") && is_local("nats://localhost"));
    for url in ["redis+sentinel://localhost/main", "redis+cluster://localhost", "kafka://localhost"]
    {
        assert!(!is_local(url), "{url}");
    }
}
