//! One system under one fault, with its own table, network, readers and writer.

use std::cell::Cell;
use std::ops::Range;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Result;
use futures_util::future::{join_all, try_join_all};
use serde::Serialize;
use weft_test_support::servers::Server;

use crate::database::{Servers, Table};
use crate::follower::Follower;
use crate::network::{AGENT, Network, READERS, WRITER};
use crate::process::{Process, start_agent};
use crate::system::{Client, ClientConfig, System};
use crate::wait;
use crate::writer::Writer;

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
    /// If no final read is stale, the time from the fault's end to the first round of reads from
    /// which none was, rounded up. It is 0 if no read at all was stale.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) fresh_after_seconds: Option<u128>,
    /// The loads since the caches were warm.
    pub(crate) queries: usize,
    /// The reads during a lasting fault that had no value by its end.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) failed_reads: Option<usize>,
}

enum Reader {
    /// Runs in this process.
    Rust(Client),
    Other(Box<Process>),
}

impl Reader {
    async fn start(config: &ClientConfig, table: &Table) -> Result<Self> {
        Ok(if config.system.is_in_rust() {
            Self::Rust(Client::start(config).await?)
        } else {
            Self::Other(Box::new(Process::start(config, table).await?))
        })
    }

    async fn read(&self, table: &Table, row: i32) -> Result<i32> {
        match self {
            Self::Rust(client) => client.read(table, row).await,
            Self::Other(process) => process.read(row).await,
        }
    }
}

pub(crate) struct Trial {
    system: System,
    readers: Vec<Reader>,
    pub(crate) writer: Writer,
    pub(crate) table: Table,
    pub(crate) network: Network,
    pub(crate) fault_duration: Duration,
    /// The reads of [`Self::attempt_reads`] that have failed or are still waiting.
    unanswered_reads: Cell<usize>,
    failed_reads: Cell<Option<usize>>,
    last_marker: Cell<i32>,
    follower: Option<Follower>,
    _agent: Option<Server>,
}

impl Trial {
    /// Starts the readers and the writer, and waits until invalidations reach the readers.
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
        let has_source = system == System::Source;
        let members = READERS + 1 + usize::from(setting.agent.is_some() || has_source);
        let config = |host| {
            let addresses = network.addresses(host)?;
            anyhow::Ok(ClientConfig { system, name: name.clone(), host, members, addresses })
        };
        let agent = match &setting.agent {
            Some(binary) => Some(start_agent(binary, &config(AGENT)?).await?),
            None => None,
        };
        let process = Process::start(&config(WRITER)?, &table).await?;
        let writer = Writer { process, rows: table.changed_rows() };
        let readers = (0..READERS).map(async |host| Reader::start(&config(host)?, &table).await);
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
            last_marker: Cell::new(0),
            follower,
            _agent: agent,
        };
        if !system.is_in_rust() {
            // A process caches once it has joined.
            let marker = trial.next_marker();
            let processes = trial.reader_processes().chain([&trial.writer.process]);
            try_join_all(processes.map(|process| process.cache_marker(marker))).await?;
        }
        trial.catch_up().await?;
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
        let read = async |reader: &Reader, row| {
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

    /// Waits until the readers have applied the writer's and the follower's invalidations so far.
    pub(crate) async fn catch_up(&self) -> Result<()> {
        if let Some(follower) = &self.follower {
            self.catch_up_to(Some(&follower.token().await?)).await?;
        }
        self.catch_up_with_writer().await
    }

    /// Like [`Self::catch_up`], but omits the follower, and so needs no database.
    pub(crate) async fn catch_up_with_writer(&self) -> Result<()> {
        if self.system.is_in_rust() {
            return self.catch_up_to(Some(&self.writer.request("token", "").await?)).await;
        }
        // Python and Node.js have no consistency tokens, so a marker follows the invalidations.
        let marker = self.next_marker();
        let cached = self.reader_processes().map(|process| process.cache_marker(marker));
        let cached = try_join_all(cached).await?;
        self.writer.request("invalidate", &marker.to_string()).await?;
        for (process, value) in self.reader_processes().zip(cached) {
            wait::until("the marker arrives", async || Ok(process.read(marker).await? != value))
                .await?;
        }
        Ok(())
    }

    /// Waits until the writer has sent its invalidations. Only in Rust can a write return earlier.
    pub(crate) async fn drain_writer(&self) -> Result<()> {
        if self.system.is_in_rust() {
            self.writer.request("token", "").await?;
        }
        Ok(())
    }

    /// Calls [`Client::catch_up`] on every reader in Rust.
    pub(crate) async fn catch_up_to(&self, token: Option<&str>) -> Result<()> {
        let waits = self.readers.iter().filter_map(|reader| match reader {
            Reader::Rust(client) => Some(client.catch_up(token)),
            Reader::Other(_) => None,
        });
        try_join_all(waits).await?;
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
        let start = Instant::now();
        self.table.wait_for_commits().await?;
        let expected = self.table.versions().await?;
        let mut fresh_after = None;
        let mut was_ever_stale = false;
        loop {
            let elapsed = start.elapsed();
            let read = self.read(self.table.rows()).await?;
            let stale = read.iter().zip(expected.iter().cycle()).filter(|(a, b)| a != b).count();
            was_ever_stale |= stale > 0;
            if stale > 0 {
                fresh_after = None;
            } else {
                fresh_after.get_or_insert(if was_ever_stale { elapsed } else { Duration::ZERO });
            }
            if elapsed >= if stale == 0 { at_least } else { at_most } {
                return Ok(Counts {
                    stale,
                    values: self.table.changed_rows().len() * READERS,
                    fresh_after_seconds: fresh_after.map(|time| time.as_millis().div_ceil(1_000)),
                    queries: self.table.take_queries(),
                    failed_reads: self.failed_reads.get(),
                });
            }
            tokio::time::sleep(READ_INTERVAL).await;
        }
    }

    fn reader_processes(&self) -> impl Iterator<Item = &Process> {
        self.readers.iter().filter_map(|reader| match reader {
            Reader::Rust(_) => None,
            Reader::Other(process) => Some(&**process),
        })
    }

    /// Returns an unused marker, since the repeat of an earlier one would look like its arrival.
    fn next_marker(&self) -> i32 {
        self.last_marker.update(|marker| marker - 1);
        self.last_marker.get()
    }
}
