//! The state that the candidates of a sink share: their registrations and the saved cursor.
//!
//! | Key in `weft.sinks` | Value |
//! | --- | --- |
//! | `candidate SINK PEER NAMESPACE` | The peer's generation in decimal |
//! | `cursor SINK NAMESPACE` | The format version `1`, a space and the cursor |
//!
//! The election is not exclusive. Each saved cursor is safe by itself, so it does not matter which
//! of two concurrent ones wins.

use std::time::{Duration, Instant};

use weft::{
    Cursor, Member, Mesh, Raw, RecordKind, Replicated, ReplicatedError, ReplicatedWrite,
    WatchEvent, WatchFilter,
};

use super::bugs::Bug;
use super::change::Gap;
use super::status::Monitor;

/// The replicated namespace with the state of all sinks.
pub(super) const STATE_NAMESPACE: &str = "weft.sinks";
/// The interval at which candidates renew their registration, and an idle runner its cursor.
pub(super) const RENEW_INTERVAL: Duration = Duration::from_secs(10);
/// Removes the registration of a runner that hangs while its peer lives.
const REGISTRATION_TTL: Duration = RENEW_INTERVAL.saturating_mul(3);
const ELECTION_INTERVAL: Duration = Duration::from_millis(200);
/// Bounds the time for which a search of the repair log delays delivery.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(15);
const SEARCH_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Bounds the wait for space in the publish queue. Every write is repeated later.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// One sink's part of the shared state.
pub(super) struct SharedState<'a> {
    mesh: &'a Mesh,
    monitor: &'a Monitor,
    values: Replicated<Vec<u8>>,
    name: String,
    namespace: String,
    bug: Option<Bug>,
}

/// This peer's last registration.
pub(super) struct Registration {
    peer: String,
    boot: u64,
    at: Instant,
}

impl<'a> SharedState<'a> {
    /// Waits until this peer has copied the state from the other candidates.
    pub(super) async fn open(
        mesh: &'a Mesh,
        monitor: &'a Monitor,
        bug: Option<Bug>,
    ) -> Result<Self, ReplicatedError> {
        let values = mesh.replicated(STATE_NAMESPACE, Raw).open().await?;
        let status = monitor.status();
        Ok(Self { mesh, monitor, values, name: status.name, namespace: status.namespace, bug })
    }

    fn cursor_key(&self) -> String {
        format!("cursor {} {}", self.name, self.namespace)
    }

    fn candidate_key(&self, peer: &str) -> String {
        format!("candidate {} {peer} {}", self.name, self.namespace)
    }

    /// Returns the saved cursor, or `None` if the peer has left the mesh.
    pub(super) async fn cursor(&self) -> Option<Result<Cursor, Gap>> {
        let saved = match self.values.get(self.cursor_key()) {
            Ok(None) => self.logged_cursor().await,
            Ok(saved) => saved,
            Err(ReplicatedError::Over) => return None,
            Err(_) => return Some(Err(Gap::InvalidCursor)),
        };
        let parse = |saved| String::from_utf8(saved).ok()?.strip_prefix("1 ")?.parse().ok();
        let cursor = saved.map(|saved| parse(saved).ok_or(Gap::InvalidCursor));
        self.mesh.is_running().then_some(cursor.unwrap_or(Err(Gap::NoCursor)))
    }

    /// Searches the repair log for the last save, which outlives the replicas by up to an hour.
    /// Finding an older save or none only causes duplicates.
    async fn logged_cursor(&self) -> Option<Vec<u8>> {
        let (key, mut newest) = (self.cursor_key(), None);
        let search = async {
            self.mesh.wait_for(|status| status.streams.iter().all(|at| at.missing == 0)).await;
            let filter = WatchFilter::namespace(STATE_NAMESPACE).key(&key);
            let mut watch = self.mesh.watch(filter.after(Cursor::default())).await;
            loop {
                match self.mesh.runtime().timeout(SEARCH_POLL_INTERVAL, watch.next()).await {
                    Ok(Some(WatchEvent::Applied(record))) if record.kind == RecordKind::Value => {
                        let saved = record.message.map(|value| (record.version, record.seq, value));
                        newest = newest.take().max(saved);
                    }
                    Ok(Some(_)) => {}
                    Err(_) if watch.is_behind() => {}
                    Ok(None) | Err(_) => return,
                }
            }
        };
        let _ = self.mesh.runtime().timeout(SEARCH_TIMEOUT, search).await;
        newest.map(|(.., value)| value)
    }

    pub(super) async fn save(&self, cursor: &Cursor) {
        let value = format!("1 {cursor}").into_bytes();
        self.write(self.values.set(self.cursor_key(), &value), true).await;
    }

    /// Keeps this peer registered until its being elected equals `is_elected`. Calls `on_change`
    /// when the number of candidates changes.
    pub(super) async fn campaign_until(
        &self,
        registration: &mut Option<Registration>,
        is_elected: bool,
        on_change: impl Fn(),
    ) {
        let mut count = None;
        loop {
            let mut members = self.mesh.members();
            if let Some(own) = members.iter().find(|member| member.is_self) {
                self.register(registration, own).await;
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

    fn is_candidate(&self, member: &Member) -> bool {
        let boot = || self.values.get(self.candidate_key(&member.name)).ok().flatten();
        (member.state.is_live() || Bug::ElectsDeadCandidate.is(self.bug))
            && !Bug::IgnoresRivals.is(self.bug)
            && boot() == Some(member.boot.to_string().into_bytes())
    }

    async fn register(&self, last: &mut Option<Registration>, own: &Member) {
        let now = self.mesh.runtime().now();
        if last.as_ref().is_some_and(|last| {
            (&last.peer, last.boot) == (&own.name, own.boot) && now < last.at + RENEW_INTERVAL
        }) {
            return;
        }
        *last = Some(Registration { peer: own.name.clone(), boot: own.boot, at: now });
        let set =
            self.values.set(self.candidate_key(&own.name), &own.boot.to_string().into_bytes());
        self.write(set.ttl(REGISTRATION_TTL), false).await;
    }

    /// Lets the next candidate take over without waiting for the registration to expire.
    pub(super) async fn withdraw(&self, registration: Registration) {
        let delete = self.values.delete(self.candidate_key(&registration.peer));
        self.write(delete, false).await;
    }

    async fn write(&self, write: ReplicatedWrite<'_>, is_cursor: bool) {
        let result = match self.mesh.runtime().timeout(WRITE_TIMEOUT, write).await {
            Ok(result) => result.map_err(|error| error.to_string()),
            Err(_) => Err("the publish queue is full".to_owned()),
        };
        self.monitor.record_write(result, is_cursor);
    }
}
