//! One system under one fault, with its own table, network, readers and writer.

use std::cell::Cell;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::Result;
use futures_util::future::{join_all, try_join_all};
use serde::Serialize;
use weft_test_support::servers::Server;

use crate::database::{Servers, Table};
use crate::follower::Follower;
use crate::network::{AGENT, Addresses, Network, READERS, WRITER};
use crate::system::{Client, ClientConfig, System};
use crate::writer::{Request, Writer, WriterConfig};

/// Short enough that each of Weft's repeated invalidations causes its own reload.
pub(crate) const READ_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Clone, Copy)]
pub(crate) struct Scale {
    pub(crate) changed_rows: i32,
    /// The duration of an outage or a stall, in whole seconds.
    pub(crate) fault_duration: Duration,
}

/// The servers and parameters that all trials share.
pub(crate) struct Setting {
    postgres: Servers,
    redis: Server,
    scale: Scale,
    /// A `weft` binary whose agent joins each mesh.
    agent: Option<PathBuf>,
}

impl Setting {
    pub(crate) fn start(scale: Scale, agent: Option<PathBuf>) -> Result<Self> {
        Ok(Self { redis: Server::redis(&[]), postgres: Servers::start()?, scale, agent })
    }
}

#[derive(Clone, Copy, Serialize)]
pub(crate) struct Counts {
    /// The final reads that differ from the primary.
    pub(crate) stale: usize,
    /// The final reads of changed rows: one per row and reader.
    pub(crate) values: usize,
    /// The loads since the caches were warm.
    pub(crate) queries: usize,
    /// The reads during a lasting fault that had no value by its end.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) failed_reads: Option<usize>,
}

pub(crate) struct Trial {
    system: System,
    readers: Vec<Client>,
    pub(crate) writer: Writer,
    pub(crate) table: Table,
    pub(crate) network: Network,
    pub(crate) fault_duration: Duration,
    /// The reads of [`Self::attempt_reads`] that have failed or are still waiting.
    unanswered_reads: Cell<usize>,
    failed_reads: Cell<Option<usize>>,
    follower: Option<Follower>,
    _agent: Option<Server>,
}

impl Trial {
    /// Starts the readers and the writer, and waits until they are in a steady state.
    pub(crate) async fn start(
        setting: &Setting,
        number: usize,
        system: System,
        has_own_database: bool,
    ) -> Result<Self> {
        let name = format!("trial_{number}");
        let database = if has_own_database {
            setting.postgres.create_database(&name).await?
        } else {
            setting.postgres.shared.clone()
        };
        let table = database.create_table(&name, setting.scale.changed_rows).await?;
        let network = Network::start(setting.redis.addr()).await?;
        let addresses = network.addresses(AGENT)?;
        let agent = setting.agent.as_ref().map(|binary| start_agent(binary, &name, addresses));
        let has_source = system == System::WeftSource;
        let members = READERS + 1 + usize::from(agent.is_some() || has_source);
        let config = |host| {
            let addresses = network.addresses(host)?;
            anyhow::Ok(ClientConfig { system, name: name.clone(), host, members, addresses })
        };
        let writer = Writer::start(&WriterConfig {
            client: config(WRITER)?,
            primary_url: database.primary_url.clone(),
            connections: database.writer_connections,
            rows: table.changed_rows(),
        })?;
        let readers = (0..READERS).map(async |host| Client::start(&config(host)?).await);
        let follower = async {
            if !has_source {
                return Ok(None);
            }
            let follower = Follower::start(&database, &table, &config(AGENT)?).await?;
            follower.settle().await.map(|()| Some(follower))
        };
        let (readers, follower) = tokio::try_join!(try_join_all(readers), follower)?;
        let trial = Self {
            system,
            readers,
            writer,
            table,
            network,
            fault_duration: setting.scale.fault_duration,
            unanswered_reads: Cell::new(0),
            failed_reads: Cell::new(None),
            follower,
            _agent: agent,
        };
        trial.catch_up().await?;
        try_join_all(trial.readers.iter().map(Client::settle)).await?;
        Ok(trial)
    }

    /// Returns how many cache entries the changed rows have in total.
    pub(crate) fn copies(&self) -> usize {
        self.table.changed_rows().len() * if self.system == System::Redis { 1 } else { READERS }
    }

    /// Has every reader read `rows` concurrently, and returns the values of one after another.
    pub(crate) async fn read(&self, rows: Range<i32>) -> Result<Vec<i32>> {
        let readers = self.readers.iter();
        let reads =
            readers.flat_map(|reader| rows.clone().map(|row| reader.read(&self.table, row)));
        try_join_all(reads).await
    }

    /// Has every reader read every row concurrently, during a lasting fault.
    pub(crate) async fn attempt_reads(&self) {
        let read = async |reader: &Client, row| {
            self.unanswered_reads.update(|count| count + 1);
            if reader.read(&self.table, row).await.is_ok() {
                self.unanswered_reads.update(|count| count - 1);
            }
        };
        let readers = self.readers.iter();
        join_all(readers.flat_map(|reader| self.table.rows().map(|row| read(reader, row)))).await;
    }

    /// Marks the end of a lasting fault. The reads that have no value by now have failed.
    pub(crate) fn count_failed_reads(&self) {
        self.failed_reads.set(Some(self.unanswered_reads.get()));
    }

    /// Fills the caches, without counting the queries.
    pub(crate) async fn warm(&self, rows: Range<i32>) -> Result<()> {
        self.read(rows).await?;
        self.table.take_queries();
        Ok(())
    }

    /// Changes the rows, and waits until the writes have returned.
    pub(crate) async fn write(&self) -> Result<()> {
        self.writer.request(Request::Begin).await?;
        self.writer.request(Request::Finish).await?;
        Ok(())
    }

    /// Waits until the readers have applied the writer's and the follower's invalidations so far.
    pub(crate) async fn catch_up(&self) -> Result<()> {
        if let Some(follower) = &self.follower {
            self.catch_up_to(Some(&follower.token().await?)).await?;
        }
        self.catch_up_with_writer().await
    }

    /// Like [`Self::catch_up`], but omits the follower, and so needs no database.
    pub(crate) async fn catch_up_with_writer(&self) -> Result<()> {
        self.catch_up_to(self.writer.request(Request::Token).await?.as_deref()).await
    }

    /// Calls [`Client::catch_up`] on every reader.
    pub(crate) async fn catch_up_to(&self, token: Option<&str>) -> Result<()> {
        try_join_all(self.readers.iter().map(|reader| reader.catch_up(token))).await?;
        Ok(())
    }

    /// Has the readers load whatever the writer has invalidated so far.
    pub(crate) async fn reload(&self) -> Result<()> {
        self.catch_up().await?;
        self.read(self.table.changed_rows()).await?;
        Ok(())
    }

    /// Keeps reading every row for `at_least`, and up to `at_most` while any value is stale.
    pub(crate) async fn observe(&self, at_least: Duration, at_most: Duration) -> Result<Counts> {
        self.table.wait_for_commits().await?;
        let (expected, start) = (self.table.versions().await?, Instant::now());
        loop {
            let elapsed = start.elapsed();
            let read = self.read(self.table.rows()).await?;
            let stale = read.iter().zip(expected.iter().cycle()).filter(|(a, b)| a != b).count();
            if elapsed >= if stale == 0 { at_least } else { at_most } {
                let values = self.table.changed_rows().len() * READERS;
                let (queries, failed_reads) = (self.table.take_queries(), self.failed_reads.get());
                return Ok(Counts { stale, values, queries, failed_reads });
            }
            tokio::time::sleep(READ_INTERVAL).await;
        }
    }
}

fn start_agent(binary: &Path, cluster: &str, addresses: Addresses) -> Server {
    let mut agent = Server::new(|_, port| {
        let Addresses { bind, advertise, seed, .. } = addresses;
        let mut command = Command::new(binary);
        command.env_clear();
        command.args(["agent", "--name=agent", "--cluster", cluster]);
        command.args([format!("--bind={bind}"), format!("--advertise={advertise}")]);
        command.args([format!("--seed={seed}"), format!("--http=127.0.0.1:{port}")]);
        command
    });
    agent.restart();
    agent
}
