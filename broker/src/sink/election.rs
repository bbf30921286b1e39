//! Elects the candidate that reads a sink's changes.
//!
//! The election is not exclusive. Each saved cursor is safe by itself, so it does not matter which
//! of two concurrent ones wins.

use std::time::{Duration, Instant};

use weft::Mesh;
use weft::status::Member;

use super::bugs::Bug;
use super::shared::SharedState;
use super::status::Monitor;

/// The interval at which candidates renew their registration, and an idle runner its cursor.
pub(super) const RENEW_INTERVAL: Duration = Duration::from_secs(10);
/// Removes the registration of a runner that hangs while its peer lives.
const REGISTRATION_TTL: Duration = RENEW_INTERVAL.saturating_mul(3);
pub(super) const ELECTION_INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct Candidacy<'a> {
    mesh: &'a Mesh,
    monitor: &'a Monitor,
    shared: &'a SharedState<'a>,
    /// The name, generation and time of this peer's last registration.
    registration: Option<(String, u64, Instant)>,
}

impl<'a> Candidacy<'a> {
    pub(super) const fn new(
        mesh: &'a Mesh,
        monitor: &'a Monitor,
        shared: &'a SharedState<'a>,
    ) -> Self {
        Self { mesh, monitor, shared, registration: None }
    }

    /// Keeps this peer registered until its being elected equals `is_elected`. Calls `on_change`
    /// when the number of candidates changes.
    pub(super) async fn campaign_until(&mut self, is_elected: bool, on_change: impl Fn()) {
        let mut count = None;
        loop {
            let mut members = self.mesh.members();
            if let Some(own) = members.iter().find(|member| member.is_self) {
                self.register(own).await;
            }
            members.retain(|member| member.is_self || self.is_candidate(member));
            if count.replace(members.len()).is_some_and(|count| count != members.len()) {
                on_change();
            }
            // The oldest process has the longest log, and a restarted one displaces no other.
            let first = members.iter().min_by_key(|member| (member.boot, &member.name));
            self.monitor.set_elected(first.map(|member| member.name.clone()));
            if first.is_some_and(|member| member.is_self) == is_elected {
                return;
            }
            self.mesh.runtime().sleep(ELECTION_INTERVAL).await;
        }
    }

    pub(super) fn has_successor(&self) -> bool {
        self.mesh.members().iter().any(|member| !member.is_self && self.is_candidate(member))
    }

    fn is_candidate(&self, member: &Member) -> bool {
        let bug = self.monitor.rules.bug;
        (member.state.is_live() || Bug::ElectsDeadCandidate.is(bug))
            && !Bug::IgnoresRivals.is(bug)
            && self.shared.is_registered(member)
    }

    async fn register(&mut self, own: &Member) {
        let now = self.mesh.runtime().now();
        if self.registration.as_ref().is_some_and(|(name, boot, at)| {
            (name, *boot) == (&own.name, own.boot) && now < *at + RENEW_INTERVAL
        }) {
            return;
        }
        self.registration = Some((own.name.clone(), own.boot, now));
        // The failure is reported, and the next renewal repeats the write.
        let _ = self.shared.register(own, REGISTRATION_TTL).await;
    }

    /// Lets the next candidate take over without waiting for the registration to expire.
    pub(super) async fn withdraw(&mut self) {
        if let Some((name, ..)) = self.registration.take() {
            // After a failure, the registration expires.
            let _ = self.shared.withdraw(&name).await;
        }
    }
}
