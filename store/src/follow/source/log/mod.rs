//! The feed of the write-ahead log.
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `slot` | Creates the temporary slot, and keeps it from harming the server |
//! | `decode` | Parses the replication stream |
//! | `gate` | Holds changes back until readers can see their commit |

mod decode;
pub(in crate::follow) mod gate;
mod slot;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::task::{unconstrained, yield_now};
use tokio::time::{Instant, sleep_until};

pub(super) use self::decode::fuzz;
use self::decode::{Decoder, Record, Snapshot};
use self::gate::Gate;
use self::slot::Progress;
pub(super) use self::slot::{SUBSCRIBE_TIMEOUT, Slot, requirements};
use super::client::Purpose;
use super::name::literal;
use super::rows::Rows;
use super::server::{Server, columns, parse};
use crate::follow::feed::{Fault, Message, step};
use crate::follow::session::COMMAND_TIMEOUT;

/// How often the follower confirms its position. The response proves that the connection works.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(500);
/// The records that one snapshot covers at most.
const BATCH_RECORDS_MAX: usize = 4_096;
/// If more commits than this arrive together, the publisher waits for larger batches.
const BUSY_COMMITS: usize = 2;
const BUSY_PAUSE: Duration = Duration::from_millis(1);
/// The pause of a follower that does not publish, and the longest one before an invisible commit is
/// checked again.
const IDLE_PAUSE: Duration = Duration::from_millis(50);

pub(super) async fn subscribe(
    feed: &Rows,
    control: &mut Server,
) -> Result<(Slot, Messages), Fault> {
    let (slot, stream) = Slot::create(feed, control).await?;
    let mut guard =
        step("connect", feed.source.address.timeout(), feed.open(Purpose::Primary)).await?;
    step("prepare", COMMAND_TIMEOUT, guard.texts("SET idle_session_timeout = 0")).await?;
    let now = Instant::now();
    let messages = Messages {
        stream,
        guard,
        feed: feed.clone(),
        progress: Arc::clone(&slot.progress),
        decoder: Decoder::default(),
        gate: Gate::default(),
        next_read: now,
        next_confirmation: now,
        retry: Duration::ZERO,
    };
    Ok((slot, messages))
}

/// Sends a heartbeat, which does not wait for a synchronous standby.
pub(super) async fn send(server: &mut Server, channel: &str, text: &str) -> Result<(), Fault> {
    let query = format!(
        "SET LOCAL synchronous_commit = local; SELECT pg_logical_emit_message(true, {}, {}::text)",
        literal(channel),
        literal(text)
    );
    server.texts(&query).await.map(drop)
}

pub(super) struct Messages {
    stream: Server,
    /// Takes snapshots, which a connection cannot do while it streams.
    guard: Server,
    feed: Rows,
    progress: Arc<Progress>,
    decoder: Decoder,
    gate: Gate,
    next_read: Instant,
    next_confirmation: Instant,
    /// The pause before the next snapshot, if no record arrives.
    retry: Duration,
}

impl Messages {
    pub(super) async fn receive(&mut self) -> Result<Message, Fault> {
        loop {
            if let Some(message) = self.gate.next() {
                return Ok(message);
            }
            let (records, commits) = self.read().await?;
            if self.gate.is_waiting() {
                step("take a snapshot", COMMAND_TIMEOUT, self.release()).await?;
            }
            self.retry = match commits {
                0 => (self.retry * 2).clamp(BUSY_PAUSE, IDLE_PAUSE),
                _ => Duration::ZERO,
            };
            let pause = match self.feed.report.activity().is_publisher {
                false => IDLE_PAUSE,
                true if commits > BUSY_COMMITS => BUSY_PAUSE,
                true => Duration::ZERO,
            };
            if records < BATCH_RECORDS_MAX {
                self.next_read = Instant::now() + pause;
            } else {
                yield_now().await;
            }
            if self.next_confirmation <= Instant::now() {
                self.confirm().await?;
                self.next_confirmation = Instant::now() + CONFIRM_INTERVAL;
            }
            if records > 0 {
                // Even without a heartbeat, this shows that the connection works.
                return Ok(self.gate.next().unwrap_or(Message::Changes(Vec::new())));
            }
        }
    }

    /// Waits for a record or a timer, reads what has arrived, and counts the records and commits.
    async fn read(&mut self) -> Result<(usize, usize), Fault> {
        if self.next_read > Instant::now() {
            sleep_until(self.next_read).await;
        }
        let retry = self.gate.is_waiting().then(|| Instant::now() + self.retry);
        let (deadline, mut commits) = (retry.unwrap_or(self.next_confirmation), 0);
        for count in 0..BATCH_RECORDS_MAX {
            let data = tokio::select! {
                biased;
                // The runtime's budget must not make a backlog look like the end of a batch.
                data = unconstrained(self.stream.connection.copy_data()) => data?,
                () = async {}, if count > 0 || deadline <= Instant::now() => return Ok((count, commits)),
                () = sleep_until(deadline) => return Ok((count, commits)),
            };
            let unreadable = || Fault::connection("the replication stream is unreadable");
            let (position, record) = self.decoder.decode(&data).ok_or_else(unreadable)?;
            self.progress.received.fetch_max(position, Relaxed);
            match record {
                Record::Message { prefix, content, .. } if prefix == self.feed.heartbeats => {
                    self.gate.heartbeat(String::from_utf8_lossy(content).into_owned());
                }
                Record::Message { transaction, prefix, content } => {
                    self.gate
                        .change(transaction, self.feed.source.mapping.changes(prefix, content));
                }
                Record::Commit(transaction) => {
                    commits += usize::from(self.gate.commit(transaction))
                }
                Record::Abort(transaction) => self.gate.abort(transaction),
                Record::Keepalive { wants_reply: true } => self.next_confirmation = Instant::now(),
                Record::Keepalive { .. } | Record::Other => {}
            }
        }
        Ok((BATCH_RECORDS_MAX, commits))
    }

    async fn release(&mut self) -> Result<(), Fault> {
        let rows = self.guard.connection.query("SELECT pg_catalog.pg_current_snapshot()").await?;
        let [text] = columns(rows.into_iter().next().unwrap_or_default());
        let snapshot: Snapshot = parse(text)?;
        self.gate.release(|transaction| snapshot.sees(transaction));
        Ok(())
    }

    /// Lets the server remove its log. The slot is never resumed, so receipt is enough.
    ///
    /// `synchronous_standby_names` can begin to match the follower at any time, and the server then
    /// takes a flushed position for a standby's. The follower therefore reports one only after a
    /// check, and withdraws it at once. A server that shuts down needs only the written position.
    async fn confirm(&mut self) -> Result<(), Fault> {
        let checked = self.progress.checked.swap(0, Relaxed);
        let received = self.progress.received.load(Relaxed);
        let updates =
            (checked > 0).then_some([checked, checked]).into_iter().chain([[received, 0]]);
        for [written, flushed] in updates.map(|it| it.map(u64::to_be_bytes)) {
            // No applied position or clock, and a request for a keepalive.
            let update = [&b"r"[..], &written, &flushed, &[0; 16], &[1]].concat();
            self.stream.connection.send_copy_data(&update).await?;
        }
        Ok(())
    }
}
