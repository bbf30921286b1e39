//! Readiness checks, which decide whether this peer should receive application traffic.
//!
//! `joined` and `caught-up` latch once another peer has been contacted, because a peer that later
//! loses contact can still serve its caches. A peer that assumes it is the first member is ready
//! too, or a new deployment could never start; for its first minute, evidence of other peers
//! revokes that. `reached` fails while a live peer's records cannot arrive, directly or through
//! others. `staying` fails once the peer starts to leave or its event loop fails. `members`
//! exists only if a minimum is configured, and latches once that many members are live.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::{Mesh, Status};
use crate::finding::code;
use crate::inspect::{Annotation, Inspector, Source};
use crate::registry::FIRST_PEER_LATCH;
use crate::view::{Finding, Severity};

/// A peer that is not ready by this uptime has a finding. The first peer of a mesh takes ten seconds.
const STARTUP_MAX: Duration = Duration::from_secs(12);

/// The horizon age at which `reached` fails if a live member's records cannot arrive directly. This
/// is about ten times as long as repair through other peers takes on a bad path.
const HORIZON_AGE_MAX: Duration = Duration::from_secs(5);

/// The result of one readiness check, returned by [`Mesh::gates`].
#[doc(alias = "readiness")]
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Gate {
    /// The name of the check: `joined`, `caught-up`, `reached`, `staying` or `members`.
    pub name: &'static str,
    /// Whether the check passes.
    pub open: bool,
    /// Why the check fails, or `None` if it passes.
    pub reason: Option<String>,
}

impl Gate {
    fn new(name: &'static str, open: bool, reason: &str) -> Self {
        Self { name, open, reason: (!open).then(|| reason.to_owned()) }
    }
}

/// The configuration and latched results of the readiness checks.
#[derive(Debug, Default)]
pub(super) struct Readiness {
    /// Whether seeds, a multicast group or a broker are configured.
    expects_peers: AtomicBool,
    /// Live members needed to become ready, including this peer.
    min_members: usize,
    had_min_members: AtomicBool,
    joined: AtomicBool,
    caught_up: AtomicBool,
    leaving: AtomicBool,
}

impl Mesh {
    /// Returns the results of the readiness checks, for use in a health endpoint.
    ///
    /// The peer should receive traffic when all of them pass:
    ///
    /// | Check | Passes when |
    /// | --- | --- |
    /// | `joined` | The peer has contacted another, expects none or assumes it is the first. |
    /// | `caught-up` | It has met the live members, and has once had all their known records. |
    /// | `reached` | The records of every live member can reach it, directly or through others. |
    /// | `staying` | It is not leaving and its event loop is running. |
    /// | `members` | Enough members have been live at once. |
    ///
    /// `members` is listed only if [`min_members`](crate::MeshBuilder::min_members) is above 1.
    ///
    /// Once another peer has been contacted, `joined` and `caught-up` do not fail again after they
    /// have passed. A partition therefore does not make a peer unready.
    #[doc(alias = "health")]
    #[must_use]
    pub fn gates(&self) -> Vec<Gate> {
        self.gates_for(&self.status())
    }

    /// Waits until all [readiness checks](Self::gates) pass. Call it before serving traffic.
    ///
    /// From then on, this peer's waits for all acknowledgements cover the members that the mesh
    /// had, and their waits cover this peer. A member that does not respond delays readiness by a
    /// second, and may not know this peer yet. The peer then logs a warning.
    ///
    /// Returns `true` once the peer is ready, or `false` if it leaves the mesh or its event loop
    /// stops first. A peer that has seeds but reaches no other peer assumes after ten seconds that
    /// it is the first member, and becomes ready alone. To prevent that, set
    /// [`min_members`](crate::MeshBuilder::min_members).
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// let mesh = weft::Mesh::builder("shop").seed("127.0.0.1:7947").start().await?;
    /// assert!(mesh.ready().await, "the mesh stopped before it was ready");
    /// # Ok(()) }
    /// ```
    pub async fn ready(&self) -> bool {
        self.wait_for(|status| self.gates_for(status).iter().all(|gate| gate.open)).await.is_some()
    }

    fn gates_for(&self, status: &Status) -> Vec<Gate> {
        self.inner.readiness.gates(status)
    }
}

impl Readiness {
    pub(super) fn new(expects_peers: bool, min_members: usize) -> Self {
        Self { expects_peers: expects_peers.into(), min_members, ..Self::default() }
    }

    /// Reports the first check that still fails after the start.
    pub(super) fn annotate(self: Arc<Self>, source: &Arc<Source>) -> Annotation {
        let source = Arc::clone(source);
        Inspector::new(Arc::clone(&source)).annotate(move |summary| {
            let view = source.view().filter(|_| source.uptime() >= STARTUP_MAX);
            let gates = view.iter().flat_map(|view| self.gates(&view.status));
            let mut failing = gates
                .filter(|gate| gate.name != "staying")
                .filter_map(|gate| Some((gate.name, gate.reason?)));
            summary.findings.extend(failing.next().map(|(name, reason)| {
                // A peer that is catching up needs nothing but time.
                let severity =
                    if name == "caught-up" { Severity::Warning } else { Severity::Critical };
                Finding::from_warning(
                    code::NOT_READY,
                    severity,
                    &format!("this peer is not ready: {reason}"),
                )
            }));
        })
    }

    /// Records that the peer has been given seeds.
    pub(super) fn expect_peers(&self) {
        self.expects_peers.store(true, Ordering::Relaxed);
    }

    /// Makes the `staying` check fail from now on.
    pub(super) fn begin_leaving(&self) {
        self.leaving.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_leaving(&self) -> bool {
        self.leaving.load(Ordering::Relaxed)
    }

    /// Returns the value of [`Status::isolated`].
    pub(super) fn isolation(&self, status: &Status) -> Option<String> {
        let no_answer = if status.broker.is_some() {
            "no peer answers through the broker; unless this is the first peer, check the broker, \
             key and cluster name"
        } else {
            "no seed answers and no peer was discovered; unless this is the first peer, check the \
             seeds, key and cluster name"
        };
        let reason = status.shut_out.as_deref().or_else(|| status.is_first.then_some(no_answer))?;
        self.expects_peers
            .load(Ordering::Relaxed)
            .then(|| format!("this peer is isolated: {reason}"))
    }

    /// Evaluates the readiness checks and updates the latches.
    // Relaxed: the latches are independent flags that publish no other data.
    fn gates(&self, status: &Status) -> Vec<Gate> {
        // `members_alive` includes this peer.
        let has_peers = status.members_alive > 1;
        let is_confirmed_first =
            status.is_first && Duration::from_millis(status.uptime_ms) > FIRST_PEER_LATCH;
        if has_peers || !self.expects_peers.load(Ordering::Relaxed) || is_confirmed_first {
            self.joined.store(true, Ordering::Relaxed);
        }
        let joined = status.is_first || self.joined.load(Ordering::Relaxed);
        let missing: u64 = status.streams.iter().filter(|s| s.alive).map(|s| s.missing).sum();
        // Missing records cannot be counted until the heads of the live members are known.
        let heads_known = status.joined || !has_peers;
        let has_all = joined && heads_known && missing == 0;
        if has_all {
            self.caught_up.store(true, Ordering::Relaxed);
        }
        let caught_up = joined && self.caught_up.load(Ordering::Relaxed);
        let blocked_peers = &status.unheard;
        // When other peers relay the records, some are missing at times, but only briefly.
        let fresh = status.horizon.age.is_some_and(|age| age < HORIZON_AGE_MAX);
        let reached = blocked_peers.is_empty() || missing == 0 || fresh;
        let not_reached = format!(
            "records from {} cannot reach this peer; see the status warnings",
            blocked_peers.join(", ")
        );
        let staying = status.running && !self.is_leaving();
        let not_staying = if status.running {
            "the peer is leaving"
        } else {
            "the mesh's event loop has stopped"
        };
        let not_caught_up = if joined && heads_known {
            format!("{missing} records missing")
        } else {
            "waiting to meet the other peers and learn which records they have".to_owned()
        };
        let outage = status.broker.as_ref().and_then(|broker| broker.error.as_deref());
        let not_joined =
            outage.or(status.shut_out.as_deref()).unwrap_or("no other peer has responded yet");
        let mut gates = vec![
            Gate::new("joined", joined, not_joined),
            Gate::new("caught-up", caught_up, &not_caught_up),
            Gate::new("reached", reached, &not_reached),
            Gate::new("staying", staying, not_staying),
        ];
        gates.extend(self.members_gate(status.members_alive));
        gates
    }

    fn members_gate(&self, alive: usize) -> Option<Gate> {
        let min = self.min_members;
        if min <= 1 {
            return None;
        }
        if alive >= min {
            self.had_min_members.store(true, Ordering::Relaxed);
        }
        let reason = format!(
            "{alive} of {min} required members are live; check seeds, key and cluster name"
        );
        Some(Gate::new("members", self.had_min_members.load(Ordering::Relaxed), &reason))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::StreamStatus;

    fn status(change: impl FnOnce(&mut Status)) -> Status {
        let mut status = Status::default();
        change(&mut status);
        status
    }

    fn open(gates: &[Gate]) -> Vec<bool> {
        gates.iter().map(|gate| gate.open).collect()
    }

    #[test]
    fn gates_latch() {
        let mut status = status(|status| status.members_alive = 1);
        let readiness = Readiness::new(true, 1);
        assert_eq!(open(&readiness.gates(&status)), [false, false, true, true]);
        status.members_alive = 2;
        status.joined = false;
        assert_eq!(open(&readiness.gates(&status)), [true, false, true, true]);
        status.joined = true;
        assert_eq!(open(&readiness.gates(&status)), [true, true, true, true]);
        status.members_alive = 1;
        assert_eq!(open(&readiness.gates(&status)), [true, true, true, true]);
        readiness.begin_leaving();
        assert_eq!(open(&readiness.gates(&status)), [true, true, true, false]);
    }

    #[test]
    fn reached_gate_passes_only_while_blocked_records_are_relayed() {
        let mut status = status(|status| (status.members_alive, status.joined) = (2, true));
        let readiness = Readiness::new(true, 1);
        let reached = |status: &Status| open(&readiness.gates(status))[2];
        status.unheard = vec!["b".to_owned()];
        assert!(reached(&status), "should pass while no records are missing");
        let mut stream = StreamStatus::default();
        (stream.alive, stream.missing) = (true, 5);
        status.streams = vec![stream];
        assert!(!reached(&status));
        status.horizon.age = Some(Duration::from_millis(300));
        assert!(reached(&status), "should pass while the horizon is recent");
    }

    #[test]
    fn min_members_holds_back_a_first_peer_and_then_latches() {
        let mut status = status(|status| status.is_first = true);
        let readiness = Readiness::new(true, 3);
        assert_eq!(open(&readiness.gates(&status)), [true, true, true, true, false]);
        for (alive, is_open) in [(2, false), (3, true), (1, true)] {
            status.members_alive = alive;
            assert_eq!(readiness.gates(&status)[4].open, is_open, "{alive} members");
        }
    }

    #[test]
    fn isolation_is_reported_only_if_peers_are_expected() {
        let alone = status(|status| status.is_first = true);
        assert!(Readiness::new(true, 1).isolation(&alone).is_some());
        let seedless = Readiness::new(false, 1);
        assert_eq!(seedless.isolation(&alone), None);
        seedless.expect_peers();
        assert!(seedless.isolation(&alone).is_some());
        assert_eq!(Readiness::new(true, 1).isolation(&Status::default()), None);
    }

    #[test]
    fn stopped_event_loop_is_not_ready() {
        let status = status(|status| status.running = false);
        assert_eq!(open(&Readiness::new(false, 1).gates(&status)), [true, true, true, false]);
    }

    #[test]
    fn first_peer_stays_ready_when_a_second_joins() {
        let mut status = status(|status| (status.members_alive, status.is_first) = (1, true));
        let first = Readiness::new(true, 1);
        assert_eq!(open(&first.gates(&status)), [true; 4]);
        (status.members_alive, status.is_first) = (2, false);
        assert_eq!(
            open(&first.gates(&status)),
            [true; 4],
            "should stay ready before the new peer's head is known"
        );
    }

    #[test]
    fn first_peer_is_ready_without_evidence_of_other_peers() {
        let mut status = status(|status| status.members_alive = 1);
        let first = Readiness::new(true, 1);
        assert_eq!(open(&first.gates(&status)), [false, false, true, true]);
        status.is_first = true;
        assert_eq!(open(&first.gates(&status)), [true; 4]);
        status.is_first = false;
        status.shut_out = Some("the seeds have another key".to_owned());
        let gates = first.gates(&status);
        assert_eq!(open(&gates), [false, false, true, true]);
        assert_eq!(gates[0].reason, status.shut_out);
        (status.is_first, status.uptime_ms) = (true, 60_001);
        assert_eq!(open(&first.gates(&status)), [true; 4]);
        status.is_first = false;
        assert_eq!(open(&first.gates(&status)), [true; 4], "should have latched after a minute");
        assert_eq!(open(&Readiness::new(false, 1).gates(&status)), [true; 4]);
    }
}
