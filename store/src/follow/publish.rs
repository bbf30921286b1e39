//! Publishes a follower's invalidations within a deadline.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use weft::invalidation::AckError;
use weft::{Invalidate, Mesh, PublishError};

use super::election::Invalidation;
use super::feed::{Change, ChangeKind, Fault};

/// The deadline for capacity in the publish queue, and separately for an acknowledgement.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(1);

const KEY_BYTES_MAX: usize = 64 * 1024;
const TAG_BYTES_MAX: usize = 256;

#[derive(Clone, Copy)]
pub(super) struct Publisher<'a> {
    pub(super) mesh: &'a Mesh,
    /// The namespace of each target. Earlier targets are invalidated first, because the values of a
    /// later one may be derived from theirs.
    pub(super) targets: &'a [&'a str],
    pub(super) report: &'a Report,
}

/// The state of a follower, for health checks and metrics.
#[derive(Default)]
pub(super) struct Report {
    pub(super) fault: watch::Sender<Option<Fault>>,
    activity: Mutex<Activity>,
}

#[derive(Clone, Default)]
pub(super) struct Activity {
    /// The server of the current session, or nothing between sessions.
    pub(super) server: String,
    pub(super) is_publisher: bool,
    /// The flushes for changes that may have been missed.
    pub(super) catch_ups: u64,
    /// The flushes that the database asked for.
    pub(super) flushes: u64,
    /// The problems of single tables or standbys at the last check, with their remedies.
    #[cfg(feature = "source-only")]
    pub(super) problems: Vec<String>,
}

impl Report {
    pub(super) fn activity(&self) -> MutexGuard<'_, Activity> {
        self.activity.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// One call of the mesh.
#[derive(Debug, PartialEq)]
enum Call {
    CatchUp,
    All,
    Keys(Vec<Vec<u8>>),
    Tag(Vec<u8>),
}

/// Returns `false` for a key or tag that the mesh rejects, and that no entry can therefore have.
pub(super) fn may_be_cached(Change { kind, text, .. }: &Change) -> bool {
    match kind {
        ChangeKind::Tag => (1..=TAG_BYTES_MAX).contains(&text.len()),
        ChangeKind::Key | ChangeKind::All | ChangeKind::Missed => text.len() <= KEY_BYTES_MAX,
    }
}

impl<'a> Publisher<'a> {
    /// Returns the namespaces, for the log.
    pub(super) fn label(self) -> String {
        Vec::from_iter(BTreeSet::from_iter(self.targets.iter().copied())).join(", ")
    }

    /// Publishes `invalidation`, and returns whether another peer has acknowledged it.
    ///
    /// An unacknowledged invalidation is still delivered, unless this process exits first.
    pub(super) async fn publish(self, invalidation: Invalidation) -> Result<bool, PublishError> {
        let mut rest = Unpublished { mesh: self.mesh, calls: self.calls(invalidation).into_iter() };
        let (mesh, deadline) = (self.mesh, Instant::now() + PUBLISH_TIMEOUT);
        while let Some((namespace, call)) = rest.calls.next() {
            // The acknowledgement of the last call covers the earlier ones.
            let deadline = (rest.calls.len() > 0).then_some(deadline);
            let outcome = match &call {
                Call::CatchUp => send(|| mesh.invalidate_all(namespace).soft(), deadline).await,
                Call::All => send(|| mesh.invalidate_all(namespace), deadline).await,
                Call::Keys(keys) => send(|| mesh.invalidate_keys(namespace, keys), deadline).await,
                Call::Tag(tag) => send(|| mesh.invalidate_tag(namespace, tag), deadline).await,
            };
            if matches!(outcome, Err(PublishError::Closed)) {
                // The peer is leaving, and another follower publishes these, or flushes.
                rest.calls = std::vec::IntoIter::default();
                mesh.closed().await;
            }
            match outcome? {
                Outcome::Acknowledged => return Ok(true),
                Outcome::Queued => {}
                Outcome::QueueFull => {
                    tracing::warn!(
                        namespace,
                        "the publish queue is full: database changes reach other peers late, and \
                         may invalidate the whole namespace"
                    );
                    break;
                }
            }
        }
        Ok(false)
    }

    /// Publishes `invalidation` without waiting, even if the publish queue is full.
    pub(super) fn publish_now(self, invalidation: Invalidation) {
        drop(Unpublished { mesh: self.mesh, calls: self.calls(invalidation).into_iter() });
    }

    /// Returns the calls for `invalidation` with their namespaces, and counts its flushes.
    fn calls(self, invalidation: Invalidation) -> Vec<(&'a str, Call)> {
        let namespaces = self.targets.iter().copied();
        let mut calls = match invalidation {
            Invalidation::CatchUp => namespaces.map(|it| (it, Call::CatchUp)).collect(),
            Invalidation::All => namespaces.map(|it| (it, Call::All)).collect(),
            Invalidation::Changes(changes) => self.combine(changes),
        };
        calls.dedup();
        let mut activity = self.report.activity();
        for (_, call) in &calls {
            activity.catch_ups += u64::from(*call == Call::CatchUp);
            activity.flushes += u64::from(*call == Call::All);
        }
        calls
    }

    fn combine(self, mut changes: Vec<Change>) -> Vec<(&'a str, Call)> {
        changes.sort_by_key(|change| change.target);
        let mut calls = Vec::new();
        for run in changes.chunk_by_mut(|a, b| a.target == b.target) {
            let namespace = self.targets[run[0].target];
            let mut texts = |kind| {
                let changes = run.iter_mut().filter(|change| change.kind == kind);
                Vec::from_iter(changes.map(|change| std::mem::take(&mut change.text)))
            };
            if !texts(ChangeKind::All).is_empty() {
                calls.push((namespace, Call::All));
                continue;
            }
            // A soft flush does not cover keys and tags, whose entries may not be served at all.
            let (keys, tags) =
                (texts(ChangeKind::Key), BTreeSet::from_iter(texts(ChangeKind::Tag)));
            calls.extend((!keys.is_empty()).then_some((namespace, Call::Keys(keys))));
            calls.extend(tags.into_iter().map(|tag| (namespace, Call::Tag(tag))));
            calls.extend(texts(ChangeKind::Missed).first().map(|_| (namespace, Call::CatchUp)));
        }
        calls
    }
}

/// Calls that take effect when this is dropped, as it is when a session fails in mid-batch.
struct Unpublished<'a> {
    mesh: &'a Mesh,
    calls: std::vec::IntoIter<(&'a str, Call)>,
}

impl Drop for Unpublished<'_> {
    fn drop(&mut self) {
        if !self.mesh.is_running() {
            return;
        }
        // A dropped invalidation takes effect. It uses the queue's reserve if necessary, and
        // beyond that invalidates the whole namespace.
        for (namespace, call) in &mut self.calls {
            match call {
                Call::CatchUp => drop(self.mesh.invalidate_all(namespace).soft()),
                Call::All => drop(self.mesh.invalidate_all(namespace)),
                Call::Keys(keys) => drop(self.mesh.invalidate_keys(namespace, keys)),
                Call::Tag(tag) => drop(self.mesh.invalidate_tag(namespace, tag)),
            }
        }
    }
}

enum Outcome {
    Acknowledged,
    Queued,
    /// The invalidation was dropped, and so takes effect too.
    QueueFull,
}

/// Queues an invalidation by `deadline`. Without one, also waits for an acknowledgement.
async fn send<'a, K: AsRef<[u8]> + Send + 'a>(
    invalidate: impl Fn() -> Invalidate<'a, K>,
    deadline: Option<Instant>,
) -> Result<Outcome, PublishError> {
    if deadline.is_none() {
        match invalidate().acked(1).timeout(PUBLISH_TIMEOUT).await {
            Ok(_) => return Ok(Outcome::Acknowledged),
            Err(AckError::Unconfirmed { .. } | AckError::TooFewPeers { .. }) => {
                return Ok(Outcome::Queued);
            }
            // The queue is full. The call below repeats other errors.
            Err(_) => {}
        }
    }
    let deadline = deadline.unwrap_or_else(|| Instant::now() + PUBLISH_TIMEOUT);
    let queued = timeout_at(deadline, invalidate().into_future()).await;
    queued.map_or(Ok(Outcome::QueueFull), |result| result.map(|()| Outcome::Queued))
}
