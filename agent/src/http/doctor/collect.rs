//! Questions the peers: canaries, a second attempt where one was lost, and then every report.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, UNIX_EPOCH};

use futures_util::StreamExt as _;
use futures_util::stream::{self, FuturesUnordered};
use tokio::time::{Instant, sleep, timeout_at};
use weft::Mesh;
use weft::inspect::{CANARY_TIMEOUT, Canary, InspectError, Inspector, Links};

use super::evidence::{Clock, Evidence, Peer, has_ack};
use super::shared_run::SPACING;
use crate::http::limits::REQUEST_TIMEOUT;

/// The duration of a run. Peers that have not answered by then count as busy.
const RUN_TIMEOUT: Duration = Duration::from_secs(9);
const _: () = assert!(RUN_TIMEOUT.as_millis() + SPACING.as_millis() < REQUEST_TIMEOUT.as_millis());

/// The duration of a round of canaries. Two rounds leave a third of the run for the reports.
const ROUND_TIMEOUT: Duration = CANARY_TIMEOUT.saturating_add(Duration::from_millis(700));

/// The pause before a canary is repeated, in which news of a joining member spreads.
const RETRY_PAUSE: Duration = Duration::from_millis(300);

/// The pause before a peer that was not silent so far is also asked through others. The direct
/// request has almost failed by then, so a mesh that is merely slow gets little extra load.
const FORWARD_PAUSE: Duration = Duration::from_secs(1);

/// The number of acknowledgements in a round. Above 64 peers, only a sample publishes a canary, and
/// every peer still has to acknowledge those.
const ACKS_MAX: usize = 64 * 64;
const ORIGINS_MIN: usize = 8;

/// The number of reports that are requested at a time. A report is usually one packet.
const REPORTS_IN_FLIGHT: usize = 64;

/// The number of down members that are asked through other peers, and the number of doubtful links
/// that one peer is asked about.
const DOUBTS_MAX: usize = 64;

/// The number of peers that forward a request to a member that does not answer.
const HELPERS: usize = 2;

/// A member, as the serving peer sees it.
pub(super) struct Member {
    addr: String,
    pub(super) is_live: bool,
}

/// A peer's report, and when it arrived.
struct Answer {
    links: Links,
    clock: Clock,
    at: Instant,
}

type Members = BTreeMap<String, Member>;
type Canaries = BTreeMap<String, Result<Canary, InspectError>>;

/// Sends the requests of one run.
pub(super) struct Collector {
    inspector: Inspector,
    serving: String,
    addr: String,
    deadline: Instant,
}

impl Collector {
    pub(super) fn new(mesh: &Mesh) -> Self {
        let (status, deadline) = (mesh.status(), Instant::now() + RUN_TIMEOUT);
        let addr = status.addr.to_string();
        Self { inspector: mesh.inspector(), serving: status.name, addr, deadline }
    }

    /// Returns `None` if the serving peer itself does not answer.
    pub(super) async fn evidence(
        &self,
        not_joined: Option<String>,
        run: usize,
    ) -> Option<Evidence> {
        let mut members = self.members().await?;
        let mut canaries = self.canaries(self.origins(&members, run)).await;
        let repeated_at = self.repeat_lost_canaries(&members, &mut canaries).await;
        // A member that left during the run is not a fault.
        if let Some(current) = self.members().await {
            members.retain(|name, _| current.contains_key(name));
        }
        let doubts = self.doubts(&members, &canaries);
        let helpers =
            canaries.iter().filter(|(name, canary)| **name != self.serving && canary.is_ok());
        let helpers: Vec<&str> = helpers.map(|(name, _)| name.as_str()).collect();

        let (mut live, down): (Vec<_>, Vec<_>) =
            members.iter().partition(|(_, member)| member.is_live);
        live.sort_by_key(|(name, _)| **name != self.serving);
        let mut requests = Vec::new();
        for (index, (name, member)) in down.into_iter().take(DOUBTS_MAX / 2).chain(live).enumerate()
        {
            let others = doubts
                .iter()
                .filter_map(|&(a, b)| if a == name { Some(b) } else { (b == name).then_some(a) });
            let about = Vec::from_iter(others.take(DOUBTS_MAX).map(str::to_owned));
            // Rotate, so that the forwarding is spread over the mesh.
            let via = helpers.iter().cycle().skip(index).take(helpers.len());
            let mut via = Vec::from_iter(via.copied().filter(|helper| helper != name));
            // Prefer those that have reached it. The others may be behind the same broken link.
            via.sort_by_key(|helper| !canaries[*helper].as_ref().is_ok_and(|it| has_ack(it, name)));
            via.truncate(HELPERS);
            let is_silent =
                !member.is_live || matches!(canaries.get(name), Some(Err(InspectError::NoReply)));
            let pause = if is_silent { Duration::ZERO } else { FORWARD_PAUSE };
            requests.push(self.report(name, about, via, pause));
        }
        let mut reports: BTreeMap<_, _> =
            stream::iter(requests).buffer_unordered(REPORTS_IN_FLIGHT).collect().await;

        let mut peers = BTreeMap::new();
        for (name, member) in members {
            let report = reports.remove(&name).unwrap_or(Err(InspectError::NoReply));
            let clock = report.as_ref().ok().map(|answer| answer.clock);
            let window_ms = report.as_ref().map_or(0, |answer| millis(answer.at - repeated_at));
            let (canary, report) = (canaries.remove(&name), report.map(|answer| answer.links));
            peers.insert(name, Peer { addr: member.addr, canary, report, clock, window_ms });
        }
        // Without even this report the run has examined nothing, and must not pass.
        peers.get(&self.serving)?.report.as_ref().ok()?;
        let serving = self.serving.clone();
        Some(Evidence { serving, not_joined, broker: None, peers, commits: BTreeMap::new() })
    }

    /// Returns the serving peer and its members, except those that have left or been forgotten.
    pub(super) async fn members(&self) -> Option<Members> {
        let mut members = Members::new();
        for link in self.links(&self.serving).await.ok()?.links {
            if link.state != "left" && !link.forgotten {
                let is_live = link.is_live();
                members.insert(link.name, Member { addr: link.addr, is_live });
            }
        }
        members.insert(self.serving.clone(), Member { addr: self.addr.clone(), is_live: true });
        Some(members)
    }

    pub(super) async fn links(&self, peer: &str) -> Result<Links, InspectError> {
        until(self.deadline, self.inspector.links(peer)).await
    }

    /// Returns the peers that publish a canary: the serving peer, and an even sample of the others.
    /// Consecutive runs take every peer in turn.
    pub(super) fn origins<'a>(&'a self, members: &'a Members, run: usize) -> BTreeSet<&'a str> {
        let live = members.iter().filter(|(_, member)| member.is_live);
        let step = live.clone().count().div_ceil(origins_max(members)).max(1);
        live.skip(run % step)
            .step_by(step)
            .map(|(name, _)| name.as_str())
            .chain([&*self.serving])
            .collect()
    }

    pub(super) async fn canaries(&self, origins: BTreeSet<&str>) -> Canaries {
        let deadline = self.deadline.min(Instant::now() + ROUND_TIMEOUT);
        let requests = FuturesUnordered::new();
        for origin in origins {
            let canary = until(deadline, self.inspector.canary(origin));
            requests.push(async move { (origin.to_owned(), canary.await) });
        }
        requests.collect().await
    }

    /// Has both ends of each doubtful link publish again, and returns when they started to.
    ///
    /// This keeps a short stall from being reported, and makes each end send to the other.
    async fn repeat_lost_canaries(&self, members: &Members, canaries: &mut Canaries) -> Instant {
        let doubts = self.doubts(members, canaries);
        let ends = doubts.into_iter().flat_map(<[&str; 2]>::from);
        let ends: BTreeSet<&str> = ends.filter(|end| members[*end].is_live).collect();
        if ends.is_empty() {
            return Instant::now();
        }
        // Earlier origins come first, so that none of their results stays unconfirmed.
        let (earlier, new): (Vec<_>, Vec<_>) =
            ends.into_iter().partition(|end| canaries.contains_key(*end));
        let origins =
            earlier.into_iter().chain(new.into_iter().take(origins_max(members))).collect();
        sleep(RETRY_PAUSE).await;
        let started_at = Instant::now();
        for (origin, mut second) in self.canaries(origins).await {
            if let (Some(Ok(first)), Ok(second)) = (canaries.remove(&origin), &mut second) {
                let acks = first.round_trip_us.into_iter().filter(|(_, time)| time.is_some());
                second.round_trip_us.extend(acks);
            }
            canaries.insert(origin, second);
        }
        started_at
    }

    /// Returns the links on which a canary, its acknowledgement or the request for it was lost.
    fn doubts<'a>(&'a self, members: &'a Members, canaries: &Canaries) -> Vec<(&'a str, &'a str)> {
        let mut doubts = Vec::new();
        for origin in members.keys() {
            match canaries.get(origin) {
                Some(Ok(canary)) => {
                    let lost = members.keys().filter(|to| *to != origin && !has_ack(canary, to));
                    doubts.extend(lost.map(|receiver| (origin.as_str(), receiver.as_str())));
                }
                Some(Err(InspectError::NoReply | InspectError::Busy)) => {
                    doubts.push((&self.serving, origin));
                }
                _ => {}
            }
        }
        doubts
    }

    /// Asks `peer` for its report: directly, and after `pause` also through the peers in `via`.
    async fn report(
        &self,
        peer: &str,
        about: Vec<String>,
        via: Vec<&str>,
        pause: Duration,
    ) -> (String, Result<Answer, InspectError>) {
        let mut attempts = FuturesUnordered::new();
        attempts.push(self.attempt(peer, &about, None, Duration::ZERO));
        for helper in via {
            attempts.push(self.attempt(peer, &about, Some(helper), pause));
        }
        let mut outcome = Err(InspectError::NoReply);
        while let Some((is_direct, result)) = attempts.next().await {
            match result {
                Ok(_) | Err(InspectError::Unsupported) => return (peer.to_owned(), result),
                Err(_) if is_direct => outcome = result,
                Err(_) => {}
            }
        }
        (peer.to_owned(), outcome)
    }

    /// Also returns whether the request was direct.
    async fn attempt(
        &self,
        peer: &str,
        about: &[String],
        via: Option<&str>,
        pause: Duration,
    ) -> (bool, Result<Answer, InspectError>) {
        let request = async {
            sleep(pause).await;
            // In this order, a stall between the two readings widens the error bound.
            let (sent_at, wall) = (Instant::now(), UNIX_EPOCH.elapsed().unwrap_or_default());
            let links = self.inspector.selected_links(peer, about, via).await?;
            let error = sent_at.elapsed() / 2;
            let offset_us = signed(links.wall_us.into()) - signed((wall + error).as_micros());
            let clock = Clock { offset_us, error_us: signed(error.as_micros()).unsigned_abs() };
            Ok(Answer { links, clock, at: Instant::now() })
        };
        (via.is_none(), until(self.deadline, request).await)
    }
}

fn origins_max(members: &Members) -> usize {
    (ACKS_MAX / members.len().max(1)).max(ORIGINS_MIN)
}

/// A request that outlasts `deadline` was not refused or lost, so its peer counts as busy.
async fn until<T>(
    deadline: Instant,
    request: impl Future<Output = Result<T, InspectError>>,
) -> Result<T, InspectError> {
    timeout_at(deadline, request).await.unwrap_or(Err(InspectError::Busy))
}

fn signed(value: u128) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn consecutive_samples_cover_every_peer() {
        let collector = Collector::new(&Mesh::standalone("test").start().await.unwrap());
        let member = |index| (format!("p{index}"), Member { addr: String::new(), is_live: true });
        let members: Members = (0..80).map(member).collect();
        let [first, second] = [7, 8].map(|run| collector.origins(&members, run));
        assert_eq!((first.len(), first.union(&second).count()), (41, 81));
    }
}
