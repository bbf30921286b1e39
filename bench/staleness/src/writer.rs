//! The process that changes a trial's rows, and its program for the systems in Rust.

use std::ops::Range;
use std::os::fd::AsFd as _;
use std::sync::Arc;

use anyhow::{Context as _, Result, bail, ensure};
use futures_util::future::{join_all, try_join_all};
use tokio::net::UnixStream;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::channel::Channel;
use crate::database::is_refused;
use crate::process::Process;
use crate::system::{Client, ClientConfig};
use crate::wait::TIMEOUT;

pub(crate) struct Writer {
    pub(crate) process: Process,
    pub(crate) rows: Range<i32>,
}

impl Writer {
    /// Starts one write per row at once, and returns the waits for their ends.
    pub(crate) fn begin(&self) -> Vec<impl Future<Output = Result<String>> + use<>> {
        self.rows.clone().map(|row| self.process.channel.call("write", row)).collect()
    }

    /// Changes the rows, and waits until the writes have returned.
    pub(crate) async fn write(&self) -> Result<()> {
        timeout(TIMEOUT, try_join_all(self.begin())).await.context("waiting for the writes")??;
        Ok(())
    }

    /// Like [`Self::write`], but the database must refuse each write's connection.
    pub(crate) async fn write_in_vain(&self) -> Result<()> {
        let results = timeout(TIMEOUT, join_all(self.begin())).await;
        for result in results.context("waiting for the writes")? {
            ensure!(result.as_ref().is_err_and(is_refused), "a write was not refused: {result:?}");
        }
        Ok(())
    }

    /// Sends another request of the [protocol](crate::channel), and waits for its result.
    pub(crate) async fn request(&self, verb: &str, argument: &str) -> Result<String> {
        let result = timeout(TIMEOUT, self.process.channel.call(verb, argument)).await;
        result.context("waiting for the writer")?
    }
}

/// The Rust counterpart of `bench/python_staleness.py` and `node/bench/staleness.ts`.
struct Program {
    client: Client,
    channel: Channel,
    cancellation: Notify,
}

impl Program {
    async fn handle(self: Arc<Self>, verb: String, argument: String) -> Result<String> {
        match verb.as_str() {
            "write" => {
                let row = argument.parse()?;
                let channel = self.channel.clone();
                let update = async move { Ok(channel.call("update", row).await?.parse()?) };
                tokio::select! {
                    result = self.client.write(row, Box::pin(update)) => result?,
                    () = self.cancellation.notified() => bail!("cancelled"),
                }
            }
            "cancel" => self.cancellation.notify_waiters(),
            "token" => return Ok(self.client.token().await?.unwrap_or_default()),
            _ => bail!("unknown request {verb}"),
        }
        Ok(String::new())
    }
}

/// Runs the writer in this process. `config` is a [`ClientConfig`] in JSON.
pub(crate) async fn serve(config: &str) -> Result<()> {
    let config: ClientConfig = serde_json::from_str(config)?;
    let socket = UnixStream::from_std(std::io::stdin().as_fd().try_clone_to_owned()?.into())?;
    let (channel, outbox) = Channel::new();
    let program = Arc::new(Program {
        client: Client::start(&config).await?,
        channel: channel.clone(),
        cancellation: Notify::new(),
    });
    channel.serve(socket, outbox, |verb, row| Arc::clone(&program).handle(verb, row)).await
}
