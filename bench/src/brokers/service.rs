//! The brokers under test, as servers on loopback that can be killed and restarted.

use std::path::Path;

use anyhow::Context as _;
use clap::ValueEnum;
use serde::Serialize;

use super::mock_kafka::MockKafka;
use crate::server::{self, Server};
use crate::task::System;

/// A broker and the adapter that uses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Broker {
    /// Redis Pub/Sub.
    Redis,
    /// Redis Streams.
    RedisStreams,
    /// NATS core.
    Nats,
    /// The mock Kafka cluster in kcat.
    Kafka,
}

impl Broker {
    pub(super) const fn title(self) -> &'static str {
        match self {
            Self::Redis => "Redis Pub/Sub",
            Self::RedisStreams => "Redis Streams",
            Self::Nats => "NATS",
            Self::Kafka => "Kafka (mock cluster)",
        }
    }

    /// Returns the reason why the server cannot run on this machine, if there is one.
    pub(super) fn unavailable(self) -> Option<String> {
        let program = match self {
            Self::Redis | Self::RedisStreams => "redis-server",
            Self::Nats => "nats-server",
            Self::Kafka => "kcat",
        };
        server::locate(program).err().map(|error| error.to_string())
    }
}

/// A running broker.
pub(super) struct Service {
    pub(super) url: String,
    kind: Kind,
}

enum Kind {
    Server(Box<Server>),
    Mock(MockKafka),
}

impl Service {
    pub(super) fn start(broker: Broker, directory: &Path) -> anyhow::Result<Self> {
        let (system, scheme) = match broker {
            Broker::Redis => (System::Redis, "redis"),
            Broker::RedisStreams => (System::Redis, "redis+streams"),
            Broker::Nats => (System::Nats, "nats"),
            Broker::Kafka => {
                let mock = MockKafka::start()?;
                return Ok(Self {
                    url: format!("kafka://{}", mock.address),
                    kind: Kind::Mock(mock),
                });
            }
        };
        let server =
            Server::start(system, directory, &[])?.pop().context("no server was started")?;
        let url = format!("{scheme}://{}", server.address);
        Ok(Self { url, kind: Kind::Server(Box::new(server)) })
    }

    /// Kills the server, runs `outage`, and returns when an empty server accepts connections.
    pub(super) fn restart_after(
        &mut self,
        outage: impl FnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        match &mut self.kind {
            Kind::Server(server) => server.restart_after(outage),
            Kind::Mock(mock) => mock.restart_after(outage),
        }
    }
}
