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
const PENDING_MAX: usize = 1_024;
/// How long a peer waits for the records that a response depends on. If they were lost with the
/// gateway, the peer's watermark stalls for this long.
const RECORDS_TIMEOUT: Duration = Duration::from_secs(5);
/// How long tokens keep covering a previous importer's stream after a failover. By then every peer
/// has applied those records, or has given up on them and flushed, which takes at most two minutes.
const STREAM_RETENTION: Duration = Duration::from_secs(180);

/// Adds 25% to an age measured on another host, because clocks run at different rates.
pub(super) fn with_margin(age: Duration) -> Duration {
    age.saturating_add(age / 4)
}

/// Returns the time `age` before `time`, saturating at zero.
pub(super) fn time_before(time: BootTime, age: Duration) -> BootTime {
    BootTime::from_nanos(time.as_nanos().saturating_sub(nanos(age)))
}

pub(super) fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

/// Converts a remote gateway's response to a watermark on this host's clock. `echo_ns` is the clock
/// reading that it echoed, and `age_ns` the age of its horizon.
pub(super) fn watermark_from_echo((echo_ns, age_ns): (u64, u64), now: BootTime) -> BootTime {
    // A reading from the future cannot be one that this host sent.
    time_before(BootTime::from_nanos(echo_ns).min(now), with_margin(Duration::from_nanos(age_ns)))
}

/// Returns whether this peer can vouch for its region: it has a horizon, and no evidence of peers
/// that the horizon should cover but does not.
///
/// A seed that has never answered is treated like a peer that is down. The strict policy waits for
/// it, and the available policy leaves it out. Under either policy, `min_members` peers must be
/// live, and the horizon must have passed the time at which that became true.
pub(crate) fn covers_region(registry: &Registry, min_members: usize) -> bool {
    let discovered = registry.discovered.load();
    let proven = registry.horizon().proven();
    let has_members = min_members
        .checked_sub(2)
        .is_none_or(|index| discovered.live_since.get(index).is_some_and(|&since| proven > since));
    let awaits_seeds = discovered.is_strict && !discovered.silent_seeds.is_empty();
    has_members
        && !awaits_seeds
        && registry.reports.unmet_members().is_empty()
        && proven > discovered.last_met_at.unwrap_or(BootTime::NEVER)
}

/// Returns an age such that everything this region published that long ago is applied here, or
/// `None` if this peer cannot [vouch for the region](covers_region).
pub(crate) async fn local_age(
    registry: &Registry,
    min_members: usize,
) -> Result<Option<Duration>, PublishError> {
    // No horizon covers records in this peer's publish queue, so wait until they are sequenced.
    registry.mailbox().issue().await?;
    let age = || registry.time().now().saturating_since(registry.horizon().proven());
    Ok(covers_region(registry, min_members).then(age))
}

/// The local streams that contain imported records, most recent first: this gateway's and those of
/// its predecessors.
///
/// A token over all writers would also wait for gaps in streams that are unrelated to other
/// regions.
#[derive(Debug, Default)]
pub(crate) struct ImportStreams(Mutex<Vec<(Origin, Seq, BootTime)>>);

impl ImportStreams {
    /// Adds stream positions that the import depends on, and returns a token that covers all of
    /// them.
    pub(super) fn add(&self, positions: &[(Origin, Seq)], now: BootTime) -> ConsistencyToken {
        let mut streams = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        streams.retain(|&(.., added_at)| now.saturating_since(added_at) < STREAM_RETENTION);
        for &(origin, seq) in positions.iter().rev() {
            let index = streams.iter().position(|&(other, ..)| other == origin);
            let seq = index.map_or(seq, |at| streams.remove(at).1.max(seq));
            streams.insert(0, (origin, seq, now));
        }
        let token = ConsistencyToken::new(streams.iter().map(|&(origin, seq, _)| (origin, seq)));
        // Keep only as many streams as fit in a token.
        streams.truncate(token.positions().len());
        token
    }
}

/// A gateway's watermark and token for each remote region.
///
/// Everything that the region published before the watermark has been republished locally, and is
/// covered by the token.
#[derive(Debug, Default)]
pub(crate) struct Watermarks(Mutex<BTreeMap<Label, (BootTime, ConsistencyToken)>>);

impl Watermarks {
    /// Advances the watermark of `region` from a freshness frame.
    ///
    /// The remote gateway was at most `age_ns` behind when it received the local clock reading
    /// `echo_ns`. `token` must cover all records that preceded the frame.
    pub(super) fn update(
        &self,
        region: Label,
        (echo_ns, age_ns): (u64, u64),
        token: ConsistencyToken,
        now: BootTime,
    ) {
        let watermark = watermark_from_echo((echo_ns, age_ns), now);
        let mut watermarks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if watermarks.get(&region).is_none_or(|(current, _)| *current < watermark) {
            watermarks.insert(region, (watermark, token));
        }
    }

    /// Returns the replication lag of `region`, if it has a watermark.
    pub(super) fn freshness(&self, region: &str, now: BootTime) -> Option<Freshness> {
        let watermarks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (watermark, token) = watermarks.get(region)?;
        Some(Freshness {
            age_ns: nanos(now.saturating_since(*watermark)),
            token: token.to_string(),
        })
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
    pub(crate) async fn wait_for_records(&self, registry: &Registry) -> Option<ConsistencyToken> {
        let token = self.token.parse().ok()?;
        let deadline_ns = registry.time().now().as_nanos().saturating_add(nanos(RECORDS_TIMEOUT));
        registry.mailbox().reach(&token, BootTime::from_nanos(deadline_ns)).await.ok()?;
        Some(token)
    }
}

/// Watermarks reported by gateways, which take effect once this peer's own horizon has passed the
/// time of the response.
#[derive(Debug, Default)]
pub(crate) struct PendingWatermarks {
    /// The arrival time of each response and the watermark that it reported, oldest first.
    queue: VecDeque<(BootTime, BootTime)>,
}

impl PendingWatermarks {
    /// Queues a gateway's report that a remote region lags by `age`.
    ///
    /// The age is counted back from the request, but the gateway may have published the records as
    /// late as the response.
    pub(crate) fn push(
        &mut self,
        (requested_at, received_at): (BootTime, BootTime),
        age: Duration,
    ) {
        if self.queue.len() < PENDING_MAX {
            self.queue.push_back((received_at, time_before(requested_at, with_margin(age))));
        }
    }

    /// Removes the watermarks that have taken effect at `local_horizon`, and returns the latest.
    pub(crate) fn take_ready(&mut self, local_horizon: BootTime) -> Option<BootTime> {
        let ready = self.queue.partition_point(|(received_at, _)| *received_at <= local_horizon);
        self.queue.drain(..ready).map(|(_, watermark)| watermark).max()
    }
}

#[cfg(test)]
mod tests {
    use weft_proto::id::{Boot, PeerId};

    use super::*;

    #[test]
    fn token_covers_previous_importer_until_retention_expires() {
        let mark = |peer, seq| (Origin { peer: PeerId(peer), boot: Boot(1) }, Seq(seq));
        let second = |at| BootTime::from_nanos(nanos(Duration::from_secs(at)));
        let streams = ImportStreams::default();
        streams.add(&[mark(1, 70), mark(2, 9)], second(0));
        assert_eq!(streams.add(&[mark(2, 5)], second(150)).positions(), [mark(2, 9), mark(1, 70)]);
        assert_eq!(streams.add(&[mark(2, 12)], second(200)).positions(), [mark(2, 12)]);
    }
}
