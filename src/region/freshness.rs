//! Cross-region freshness watermarks: the time before which all remote records have arrived.
//!
//! Clocks of different hosts are never compared. A gateway sends its own clock reading to a remote
//! gateway, which echoes it with the age of its horizon. Once the local gateway has imported every
//! record preceding that response, it has a watermark on its own clock.
//!
//! A peer queries its gateways in the same way. It accepts a response once it has reached the
//! consistency token in it and its own horizon has passed that time. The horizon alone is not
//! enough, because it keeps advancing after a gateway crashes with records no other peer received.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use weft_cache::BootTime;
use weft_proto::id::{Label, Origin, Seq};

use crate::registry::Registry;
use crate::types::{ConsistencyToken, PublishError};

/// The maximum number of responses that wait for this peer's own horizon.
const CLAIMS_MAX: usize = 1_024;
/// How long a peer waits for the records that a response depends on. If they were lost with the
/// gateway, the peer's watermark stalls for this long.
const RECORDS_PATIENCE: Duration = Duration::from_secs(5);
/// How long tokens keep covering a previous importer's stream after a failover. By then every peer
/// has applied those records, or has given up on them and flushed, which takes at most two minutes.
const CARRIERS_KEPT: Duration = Duration::from_secs(180);

/// Adds 25% to an age measured on another host, because clocks run at different rates.
pub(super) fn with_margin(age: Duration) -> Duration {
    age.saturating_add(age / 4)
}

/// Returns the time `age` before `time`, saturating at zero.
pub(super) fn before(moment: BootTime, age: Duration) -> BootTime {
    BootTime::from_nanos(moment.as_nanos().saturating_sub(nanos(age)))
}

pub(super) fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

/// Converts a remote gateway's response to a watermark on this host's clock. `echo_ns` is the clock
/// reading that it echoed, and `age_ns` the age of its horizon.
pub(super) fn moment_of((said, age): (u64, u64), now: BootTime) -> BootTime {
    // A reading from the future cannot be one that this host sent.
    before(BootTime::from_nanos(said).min(now), with_margin(Duration::from_nanos(age)))
}

/// Returns whether this peer can vouch for its region: it has a horizon, and no evidence of peers
/// that the horizon should cover but does not.
///
/// A seed that has never answered is treated like a peer that is down. The strict policy waits for
/// it, and the available policy leaves it out.
pub(crate) fn covers_region(registry: &Registry) -> bool {
    let discovered = registry.discovered.load();
    let awaits_seeds = discovered.is_strict && !discovered.silent_seeds.is_empty();
    !awaits_seeds && registry.horizon().proven() > discovered.last_met_at.unwrap_or(BootTime::NEVER)
}

/// Returns an age such that everything this region published that long ago is applied here, or
/// `None` if this peer cannot [vouch for the region](covers_region).
pub(crate) async fn age_here(registry: &Registry) -> Result<Option<Duration>, PublishError> {
    // No horizon covers records in this peer's publish queue, so wait until they are sequenced.
    registry.token_requests().issue().await?;
    let age = || registry.time().now().saturating_since(registry.horizon().proven());
    Ok(covers_region(registry).then(age))
}

/// The local streams that contain imported records, most recent first: this gateway's and those of
/// its predecessors.
///
/// A token over all writers would also wait for gaps in streams that are unrelated to other
/// regions.
#[derive(Debug, Default)]
pub(crate) struct Carriers(Mutex<Vec<(Origin, Seq, BootTime)>>);

impl Carriers {
    /// Adds stream positions that the import depends on, and returns a token that covers all of
    /// them.
    pub(super) fn add(&self, marks: &[(Origin, Seq)], now: BootTime) -> ConsistencyToken {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|&(.., since)| now.saturating_since(since) < CARRIERS_KEPT);
        for &(origin, seq) in marks.iter().rev() {
            let known = all.iter().position(|&(other, ..)| other == origin);
            let seq = known.map_or(seq, |at| all.remove(at).1.max(seq));
            all.insert(0, (origin, seq, now));
        }
        let token = ConsistencyToken::new(all.iter().map(|&(origin, seq, _)| (origin, seq)));
        // Keep only as many streams as fit in a token.
        all.truncate(token.marks().len());
        token
    }
}

/// A gateway's watermark and token for each remote region.
///
/// Everything that the region published before the watermark has been republished locally, and is
/// covered by the token.
#[derive(Debug, Default)]
pub(crate) struct Moments(Mutex<BTreeMap<Label, (BootTime, ConsistencyToken)>>);

impl Moments {
    /// Advances the watermark of `region` from a freshness frame.
    ///
    /// The remote gateway was at most `age_ns` behind when it received the local clock reading
    /// `echo_ns`. `token` must cover all records that preceded the frame.
    pub(super) fn hear(
        &self,
        region: Label,
        (said, age): (u64, u64),
        token: ConsistencyToken,
        now: BootTime,
    ) {
        let moment = moment_of((said, age), now);
        let mut moments = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if moments.get(&region).is_none_or(|(known, _)| *known < moment) {
            moments.insert(region, (moment, token));
        }
    }

    /// Returns the replication lag of `region`, if it has a watermark.
    pub(super) fn freshness(&self, region: &str, now: BootTime) -> Option<Freshness> {
        let moments = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (moment, token) = moments.get(region)?;
        Some(Freshness { age_ns: nanos(now.saturating_since(*moment)), token: token.to_string() })
    }
}

/// A gateway's freshness response: an upper bound on a remote region's lag, valid at any peer that
/// has reached the token.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Freshness {
    age_ns: u64,
    token: String,
}

impl Freshness {
    /// Returns the upper bound on the region's lag at the gateway.
    pub(crate) const fn age(&self) -> Duration {
        Duration::from_nanos(self.age_ns)
    }

    /// Waits until this peer has applied the records that the age depends on, and returns their
    /// token. Returns `None` if they do not arrive in time.
    pub(crate) async fn reach(&self, registry: &Registry) -> Option<ConsistencyToken> {
        let token = self.token.parse().ok()?;
        let until = registry.time().now().as_nanos().saturating_add(nanos(RECORDS_PATIENCE));
        registry.token_requests().reach(&token, BootTime::from_nanos(until)).await.ok()?;
        Some(token)
    }
}

/// Watermarks reported by gateways, which take effect once this peer's own horizon has passed the
/// time of the response.
#[derive(Debug, Default)]
pub(crate) struct Claims {
    /// The arrival time of each response and the watermark that it reported, oldest first.
    waiting: VecDeque<(BootTime, BootTime)>,
}

impl Claims {
    /// Queues a gateway's report that a remote region lags by `age`.
    ///
    /// The age is counted back from the request, but the gateway may have published the records as
    /// late as the response.
    pub(crate) fn hear(&mut self, (asked, heard): (BootTime, BootTime), age: Duration) {
        if self.waiting.len() < CLAIMS_MAX {
            self.waiting.push_back((heard, before(asked, with_margin(age))));
        }
    }

    /// Removes the watermarks that have taken effect at `local_horizon`, and returns the latest.
    pub(crate) fn proven(&mut self, own: BootTime) -> Option<BootTime> {
        let holds = self.waiting.partition_point(|(heard, _)| *heard <= own);
        self.waiting.drain(..holds).map(|(_, moment)| moment).max()
    }
}

#[cfg(test)]
mod tests {
    use weft_proto::id::{Boot, PeerId};

    use super::*;

    #[test]
    fn the_records_of_an_earlier_gateway_are_named_for_some_minutes() {
        let mark = |peer, seq| (Origin { peer: PeerId(peer), boot: Boot(1) }, Seq(seq));
        let second = |at| BootTime::from_nanos(nanos(Duration::from_secs(at)));
        let carriers = Carriers::default();
        carriers.add(&[mark(1, 70), mark(2, 9)], second(0));
        assert_eq!(carriers.add(&[mark(2, 5)], second(150)).marks(), [mark(2, 9), mark(1, 70)]);
        assert_eq!(carriers.add(&[mark(2, 12)], second(200)).marks(), [mark(2, 12)]);
    }
}
