//! Scheduling of anti-entropy between regions.
//!
//! When a replicated namespace may be missing values, the importing gateway runs an anti-entropy
//! round over its link. Any remote gateway that replicates the namespace can respond.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::mpsc;
use weft_proto::id::Label;

use super::Inner;
use super::connection::Connection;
use crate::bugs::Bug;
use crate::log;
use crate::region::anti_entropy::RemoteReplica;
use crate::region::frame::{Frame, Frames};
use crate::region::gaps::RoundOutcome;
use crate::replicated::respond;
use crate::runtime::Runtime;

/// Longer intervals are clamped to this, so that adding one to the time cannot overflow.
const INTERVAL_MAX: Duration = Duration::from_secs(365 * 24 * 60 * 60);
/// The delay before the first periodic round of an import, unless the interval is shorter.
const FIRST_ROUND_DELAY: Duration = Duration::from_secs(10);
/// The delay before a failed round is retried.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// The same delay while a gap is open, because writers may be waiting for it to close.
const RETRY_DELAY_WITH_GAP: Duration = Duration::from_millis(500);
/// A round is abandoned and retried after this long without a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of response messages that are buffered before reading from the link pauses.
const MESSAGES_MAX: usize = 64;

/// The schedule of periodic rounds and retries. Rounds for new gaps run immediately instead.
struct Schedule {
    /// The interval between rounds when no values are known to be missing.
    interval: Duration,
    /// When the next round over all carried namespaces is due.
    periodic_at: Instant,
    /// Namespaces whose last round failed or was incomplete.
    retries: BTreeSet<String>,
    retry_at: Instant,
}

impl Schedule {
    fn new(now: Instant, interval: Duration) -> Self {
        let (interval, periodic_at) =
            (interval.min(INTERVAL_MAX), now + FIRST_ROUND_DELAY.min(interval));
        Self { interval, periodic_at, retries: BTreeSet::new(), retry_at: now }
    }

    fn next(&self) -> Instant {
        if self.retries.is_empty() { self.periodic_at } else { self.periodic_at.min(self.retry_at) }
    }

    /// Postpones all rounds while the connection is not importing.
    fn postpone(&mut self, now: Instant) {
        let first_at = now + FIRST_ROUND_DELAY.min(self.interval);
        (self.periodic_at, self.retry_at) = (first_at, first_at);
    }

    /// Returns the namespaces that are due, and advances the schedule.
    fn take_due(&mut self, now: Instant, carried: Vec<&str>) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        if now >= self.retry_at {
            names.append(&mut self.retries);
        }
        if now >= self.periodic_at {
            names.extend(carried.into_iter().map(ToOwned::to_owned));
            self.periodic_at = now + self.interval;
        }
        names
    }
}

/// The replica of the gateway at the other end of a connection.
struct RemoteGateway<'a> {
    runtime: &'a Runtime,
    connection: &'a Connection,
    responses: mpsc::Receiver<Vec<u8>>,
}

impl RemoteReplica for RemoteGateway<'_> {
    async fn send(&mut self, request: Vec<u8>) -> io::Result<()> {
        self.connection.send(&Frames::single(&Frame::AntiEntropyRequest(&request))?).await
    }

    async fn recv(&mut self) -> Option<Vec<u8>> {
        self.runtime.timeout(RESPONSE_TIMEOUT, self.responses.recv()).await.ok().flatten()
    }
}

impl Inner {
    /// Runs anti-entropy whenever a gap opens, and periodically.
    ///
    /// The first periodic round runs soon after the import starts, because the previous importer
    /// may have stopped before its own was due.
    pub(super) async fn schedule_anti_entropy(
        self: Arc<Self>,
        connection: Arc<Connection>,
    ) -> io::Result<()> {
        let mut schedule = Schedule::new(self.runtime.now(), self.compare_every);
        loop {
            // Wait for a gap or for the next scheduled round, whichever comes first.
            let _ = self.runtime.timeout_at(schedule.next(), connection.gaps.due()).await;
            let mut names = connection.gaps.take_due();
            let from = connection.import_source.get().filter(|_| {
                !connection.is_import_stopped.load(Relaxed)
                    && !Bug::SkipsRounds.is(self.importer.bugs)
            });
            let Some(from) = from else {
                schedule.postpone(self.runtime.now());
                continue;
            };
            names.append(&mut schedule.take_due(self.runtime.now(), self.carried.all_names()));
            for name in names {
                let (sender, responses) = mpsc::channel(MESSAGES_MAX);
                *connection.anti_entropy_responses.lock().unwrap_or_else(PoisonError::into_inner) =
                    Some(sender);
                let mut remote =
                    RemoteGateway { runtime: &self.runtime, connection: &connection, responses };
                let outcome = self
                    .importer
                    .run_anti_entropy(from, &connection.gaps, &name, &mut remote)
                    .await;
                match outcome.map_err(io::Error::other)? {
                    RoundOutcome::Reconciled(count @ 1..) => {
                        let (region, namespace) = (from.region.clone(), name);
                        log::info!(
                            %region,
                            namespace,
                            count,
                            "anti-entropy with the remote region recovered missing records"
                        );
                    }
                    RoundOutcome::Reconciled(0) => {}
                    _ => drop(schedule.retries.insert(name)),
                }
            }
            let has_gap = !connection.gaps.is_closed(None, connection.gaps.mark());
            schedule.retry_at =
                self.runtime.now() + if has_gap { RETRY_DELAY_WITH_GAP } else { RETRY_DELAY };
        }
    }

    /// Responds to a remote gateway's anti-entropy request. Each connection serves one at a time.
    pub(super) async fn respond_to_anti_entropy(
        self: Arc<Self>,
        connection: Arc<Connection>,
        region: Label,
        request: Vec<u8>,
    ) -> io::Result<()> {
        let (replicas, publisher) = (&self.importer.replicas, &self.importer.publisher);
        let region =
            if Bug::TrustsRequester.is(self.importer.bugs) { &self.region } else { &region };
        for response in respond(replicas, publisher, (region.as_str(), &request)).await {
            connection.send(&Frames::single(&Frame::AntiEntropyResponse(&response))?).await?;
        }
        connection.is_serving_anti_entropy.store(false, Relaxed);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periodic_round_is_never_more_than_one_interval_away() {
        for interval in [1, 7, 300].map(Duration::from_secs) {
            let mut now = Instant::now();
            let mut schedule = Schedule::new(now, interval);
            for round in 0..5 {
                if round == 3 {
                    schedule.postpone(now);
                }
                assert!(now < schedule.next() && schedule.next() <= now + interval);
                now = schedule.next();
                assert_eq!(schedule.take_due(now, vec!["carts"]).len(), 1);
            }
        }
    }

    #[test]
    fn postponed_retries_do_not_wake_idle_connection() {
        let mut now = Instant::now();
        let mut schedule = Schedule::new(now, Duration::MAX);
        schedule.retries.insert("users".to_owned());
        for _ in 0..3 {
            now += RETRY_DELAY;
            schedule.postpone(now);
            assert!(schedule.next() > now);
        }
        now = schedule.next();
        assert_eq!(
            schedule.take_due(now, vec!["carts"]).len(),
            2,
            "retry and periodic round should both be due"
        );
        assert!(schedule.next() > now);
    }
}
