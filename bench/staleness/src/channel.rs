//! The line protocol between the benchmark and an instance of the application, in any language.
//!
//! Either side sends a request as `ID VERB ARGUMENT`, and the other responds with `ID ok RESULT` or
//! `ID error REASON`, in any order. An instance only calls its cache, and has the benchmark run its
//! queries, so that all languages meet the same faults.
//!
//! | Sent by | Request | Effect |
//! | --- | --- | --- |
//! | The benchmark | `read ROW` | Reads through the cache |
//! | The benchmark | `write ROW` | Runs `update` inside the cache's write |
//! | The benchmark | `cancel` | Cancels the open writes, as a server does when a request times out |
//! | The benchmark | `invalidate ROW` | Invalidates a marker, in Python and Node.js |
//! | The benchmark | `token` | Returns Weft's consistency token, in Rust |
//! | An instance | `load ROW` | Returns the row's version |
//! | An instance | `update ROW` | Changes the row, and returns its version or the error `refused` |

use std::collections::HashMap;
use std::fmt::Display;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::{Context as _, Result, anyhow};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

/// Exceeds the 1,200 reads that one instance gets during a stall. A further request fails.
const LINES_MAX: usize = 4_096;

/// Sends requests.
#[derive(Clone)]
pub(crate) struct Channel {
    lines: mpsc::Sender<String>,
    calls: Arc<Mutex<Calls>>,
}

/// The lines that [`Channel::serve`] has yet to send.
pub(crate) struct Outbox(mpsc::Receiver<String>);

#[derive(Default)]
struct Calls {
    last_id: u64,
    waiting: HashMap<u64, oneshot::Sender<Result<String>>>,
}

impl Channel {
    pub(crate) fn new() -> (Self, Outbox) {
        let (lines, outbox) = mpsc::channel(LINES_MAX);
        (Self { lines, calls: Arc::default() }, Outbox(outbox))
    }

    /// Sends a request at once, and returns the wait for its result.
    pub(crate) fn call<A: Display>(
        &self,
        verb: &str,
        argument: A,
    ) -> impl Future<Output = Result<String>> + use<A> {
        let (sender, result) = oneshot::channel();
        let mut calls = self.calls();
        calls.last_id += 1;
        let id = calls.last_id;
        if self.lines.try_send(format!("{id} {verb} {argument}\n")).is_ok() {
            calls.waiting.insert(id, sender);
        }
        async { result.await.context("the process has exited, or does not read")? }
    }

    /// Exchanges lines until the socket closes. Passes each request's verb and argument to `handle`.
    pub(crate) async fn serve<F: Future<Output = Result<String>> + Send + 'static>(
        self,
        mut socket: UnixStream,
        Outbox(mut outbox): Outbox,
        handle: impl Fn(String, String) -> F,
    ) -> Result<()> {
        let (input, mut output) = socket.split();
        let send = async {
            let mut batch = Vec::new();
            while outbox.recv_many(&mut batch, LINES_MAX).await > 0 {
                output.write_all(std::mem::take(&mut batch).concat().as_bytes()).await?;
            }
            Ok(())
        };
        let receive = async {
            let mut lines = BufReader::new(input).lines();
            let mut requests = JoinSet::new();
            while let Some(line) = lines.next_line().await? {
                let (id, rest) = line.split_once(' ').context("a line has no verb")?;
                let (verb, text) = rest.split_once(' ').unwrap_or((rest, ""));
                match verb {
                    "ok" => self.finish(id.parse()?, Ok(text.to_owned())),
                    "error" => self.finish(id.parse()?, Err(anyhow!("{text}"))),
                    _ => {
                        let request = handle(verb.to_owned(), text.to_owned());
                        requests.spawn(self.clone().respond(id.parse()?, request));
                    }
                }
                while requests.try_join_next().is_some() {}
            }
            Ok(())
        };
        let result = tokio::select! {
            result = send => result,
            result = receive => result,
        };
        // Fails the current calls, and all later ones.
        outbox.close();
        self.calls().waiting.clear();
        result
    }

    fn finish(&self, id: u64, result: Result<String>) {
        if let Some(caller) = self.calls().waiting.remove(&id) {
            // The caller may have been cancelled.
            caller.send(result).ok();
        }
    }

    async fn respond(self, id: u64, request: impl Future<Output = Result<String>>) {
        let line = match request.await {
            Ok(result) => format!("{id} ok {result}\n"),
            Err(error) => format!("{id} error {}\n", error.to_string().replace('\n', " ")),
        };
        self.lines.send(line).await.ok();
    }

    fn calls(&self) -> MutexGuard<'_, Calls> {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
