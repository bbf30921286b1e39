//! The process that changes a trial's rows.
//!
//! Its standard input is a socket, on which it answers each [`Request`] with a line of JSON. It
//! exits when the socket closes, so it does not outlive the benchmark.

use std::ops::Range;
use std::os::fd::{AsFd as _, OwnedFd};
use std::process::{Child, Command};
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};
use sqlx::postgres::PgPoolOptions;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::net::UnixStream;
use tokio::sync::Mutex;
use tokio::task::JoinSet;

use crate::database::{self, NotConnected};
use crate::system::{Client, ClientConfig};
use crate::wait::TIMEOUT;

type Channel = Lines<BufReader<UnixStream>>;

#[derive(Serialize, Deserialize)]
pub(crate) struct WriterConfig {
    pub(crate) client: ClientConfig,
    pub(crate) primary_url: String,
    /// The size of the pool. By default, each row has a connection.
    pub(crate) connections: Option<u32>,
    pub(crate) rows: Range<i32>,
}

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Starts one write per row.
    Begin,
    /// Like `Begin`, but each write stops right after its commit.
    BeginAndHang,
    /// Waits until the writes have returned.
    Finish,
    /// Like `Finish`, but the database must have refused each write's connection.
    FinishRefused,
    /// Drops the writes' futures, as a server does when a request times out.
    Cancel,
    /// Returns [`Client::token`].
    Token,
}

/// A running writer, which is killed on drop.
pub(crate) struct Writer {
    process: Child,
    channel: Mutex<Channel>,
}

impl Writer {
    pub(crate) fn start(config: &WriterConfig) -> Result<Self> {
        let (ours, theirs) = UnixStream::pair()?;
        let process = Command::new(std::env::current_exe()?)
            .args(["--writer", &serde_json::to_string(config)?])
            .stdin(OwnedFd::from(theirs.into_std()?))
            .spawn()?;
        Ok(Self { process, channel: Mutex::new(BufReader::new(ours).lines()) })
    }

    pub(crate) async fn request(&self, request: Request) -> Result<Option<String>> {
        let mut channel = self.channel.lock().await;
        send(&mut channel, &request).await?;
        let response = tokio::time::timeout(TIMEOUT, channel.next_line()).await;
        let line = response.context("waiting for the writer")??.context("the writer exited")?;
        Ok(serde_json::from_str(&line)?)
    }

    /// Sends SIGKILL, and waits until the process has ended.
    pub(crate) fn kill(&mut self) -> Result<()> {
        self.process.kill()?;
        self.process.wait()?;
        Ok(())
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.kill().ok();
    }
}

/// Runs the writer in this process. `config` is a [`WriterConfig`] in JSON.
pub(crate) async fn serve(config: &str) -> Result<()> {
    let config: WriterConfig = serde_json::from_str(config)?;
    let socket = std::io::stdin().as_fd().try_clone_to_owned()?;
    let mut channel = BufReader::new(UnixStream::from_std(socket.into())?).lines();
    let client = Arc::new(Client::start(&config.client).await?);
    let mut writes = JoinSet::new();
    while let Some(line) = channel.next_line().await? {
        let (request, mut response) = (serde_json::from_str(&line)?, None);
        match request {
            Request::Begin | Request::BeginAndHang => {
                writes = begin(&config, &client, request == Request::BeginAndHang)?;
            }
            Request::Finish => {
                while let Some(result) = writes.join_next().await {
                    result??;
                }
            }
            Request::FinishRefused => {
                while let Some(result) = writes.join_next().await {
                    let was_refused = result?.is_err_and(|error| error.is::<NotConnected>());
                    ensure!(was_refused, "a write was not refused during the outage");
                }
            }
            Request::Cancel => writes.shutdown().await,
            Request::Token => response = client.token().await?,
        }
        send(&mut channel, &response).await?;
    }
    Ok(())
}

fn begin(config: &WriterConfig, client: &Arc<Client>, hangs: bool) -> Result<JoinSet<Result<()>>> {
    // The pool closes with the last write, which frees its connections for the next trial.
    let connections = config.connections.unwrap_or(config.rows.len().try_into()?);
    let pool =
        PgPoolOptions::new().max_connections(connections).connect_lazy(&config.primary_url)?;
    let write = |row| {
        let (client, pool, table) = (Arc::clone(client), pool.clone(), config.client.name.clone());
        let update = async move {
            let version = database::update(&pool, &table, row).await?;
            if hangs { std::future::pending().await } else { Ok(version) }
        };
        async move { client.write(row, Box::pin(update)).await }
    };
    Ok(config.rows.clone().map(write).collect())
}

async fn send(channel: &mut Channel, message: &impl Serialize) -> Result<()> {
    let line = serde_json::to_string(message)? + "\n";
    Ok(channel.get_mut().write_all(line.as_bytes()).await?)
}
