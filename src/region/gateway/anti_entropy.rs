//! Scheduling of anti-entropy between regions.
//!
//! When a replicated namespace may be missing values, the importing gateway runs an anti-entropy
//! round over its link. Any remote gateway that replicates the namespace can respond.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Instant, timeout, timeout_at};

use super::Inner;
use super::connection::Connection;
use crate::log;
use crate::region::anti_entropy::OtherSide;
use crate::region::frame::{Frame, Frames};
use crate::region::gaps::Compared;
use crate::replicated::answer;

/// The interval between rounds when no values are known to be missing.
const COMPARE_EVERY: Duration = Duration::from_secs(300);
/// The delay before the first periodic round of an import.
const COMPARE_FIRST: Duration = Duration::from_secs(10);
/// The delay before a failed round is retried.
const REST: Duration = Duration::from_secs(5);
/// The same delay while a gap is open, because writers may be waiting for it to close.
const REST_WITH_GAP: Duration = Duration::from_millis(500);
/// A round is abandoned and retried after this long without a response.
const SILENCE: Duration = Duration::from_secs(30);
/// The number of response messages that are buffered before reading from the link pauses.
const MESSAGES_MAX: usize = 64;

/// The schedule of periodic rounds and retries. Rounds for new gaps run immediately instead.
struct Plan {
    /// When the next round over all carried namespaces is due.
    all_at: Instant,
    /// Namespaces whose last round failed or was incomplete.
    left: BTreeSet<String>,
    left_at: Instant,
}

impl Plan {
    fn new(now: Instant) -> Self {
        Self { all_at: now + COMPARE_FIRST, left: BTreeSet::new(), left_at: now }
    }

    fn next(&self) -> Instant {
        if self.left.is_empty() { self.all_at } else { self.all_at.min(self.left_at) }
    }

    /// Postpones all rounds while the connection is not importing.
    fn put_off(&mut self, now: Instant) {
        (self.all_at, self.left_at) = (now + COMPARE_FIRST, now + COMPARE_FIRST);
    }

    /// Returns the namespaces that are due, and advances the schedule.
    fn take(&mut self, now: Instant, carried: Vec<&str>) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        if now >= self.left_at {
            names.append(&mut self.left);
        }
        if now >= self.all_at {
            names.extend(carried.into_iter().map(ToOwned::to_owned));
            self.all_at = now + COMPARE_EVERY;
        }
        names
    }
}

/// The replica of the gateway at the other end of a connection.
struct Linked<'a> {
    connection: &'a Connection,
    answers: mpsc::Receiver<Vec<u8>>,
}

impl OtherSide for Linked<'_> {
    async fn ask(&mut self, question: Vec<u8>) -> io::Result<()> {
        self.connection.send(&Frames::one(&Frame::Compare(&question))?).await
    }

    async fn next(&mut self) -> Option<Vec<u8>> {
        timeout(SILENCE, self.answers.recv()).await.ok().flatten()
    }
}

impl Inner {
    /// Runs anti-entropy whenever a gap opens, and periodically.
    ///
    /// The first periodic round runs soon after the import starts, because the previous importer
    /// may have stopped before its own was due.
    pub(super) async fn see_to_values(
        self: Arc<Self>,
        connection: Arc<Connection>,
    ) -> io::Result<()> {
        let mut plan = Plan::new(Instant::now());
        loop {
            // Wait for a gap or for the next scheduled round, whichever comes first.
            let _ = timeout_at(plan.next(), connection.gaps.due()).await;
            let mut names = connection.gaps.take_due();
            let from = connection.from.get().filter(|_| !connection.is_spent.load(Relaxed));
            let Some(from) = from else {
                plan.put_off(Instant::now());
                continue;
            };
            names.append(&mut plan.take(Instant::now(), self.carried.all()));
            for name in names {
                let (sender, answers) = mpsc::channel(MESSAGES_MAX);
                *connection.answers.lock().unwrap_or_else(PoisonError::into_inner) = Some(sender);
                let mut other = Linked { connection: &connection, answers };
                let compared =
                    self.importer.compare(from, &connection.gaps, &name, &mut other).await;
                match compared.map_err(io::Error::other)? {
                    Compared::Same(count @ 1..) => {
                        let (region, namespace) = (from.region.clone(), name);
                        log::info!(
                            %region,
                            namespace,
                            count,
                            "anti-entropy with the remote region recovered missing records"
                        );
                    }
                    Compared::Same(0) => {}
                    _ => drop(plan.left.insert(name)),
                }
            }
            let has_gap = !connection.gaps.is_closed(None, connection.gaps.mark());
            plan.left_at = Instant::now() + if has_gap { REST_WITH_GAP } else { REST };
        }
    }

    /// Responds to a remote gateway's anti-entropy request. Each connection serves one at a time.
    pub(super) async fn answer_comparison(
        self: Arc<Self>,
        connection: Arc<Connection>,
        question: Vec<u8>,
    ) -> io::Result<()> {
        let (spaces, publisher) = (&self.importer.spaces, &self.importer.publisher);
        for says in answer(spaces, publisher, &question).await {
            connection.send(&Frames::one(&Frame::Compared(&says))?).await?;
        }
        connection.is_answering.store(false, Relaxed);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_imports_nothing_is_not_woken_by_what_is_left_to_compare() {
        let mut now = Instant::now();
        let mut plan = Plan::new(now);
        plan.left.insert("users".to_owned());
        for _ in 0..3 {
            now += REST;
            plan.put_off(now);
            assert!(plan.next() > now);
        }
        now = plan.next();
        assert_eq!(
            plan.take(now, vec!["carts"]).len(),
            2,
            "retry and periodic round should both be due"
        );
        assert!(plan.next() > now);
    }
}
