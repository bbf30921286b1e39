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

/// Answers that wait for this peer's own horizon.
const CLAIMS_MAX: usize = 1_024;
/// How long a peer waits for the records that an answer rests on. They may have died with the gateway, and then its horizon stands still
/// for as long.
const RECORDS_PATIENCE: Duration = Duration::from_secs(5);
/// How long answers name the last records of a gateway that another one has taken over from. By then each peer has them, or has given
/// them up and flushed, which takes two minutes at most.
const CARRIERS_KEPT: Duration = Duration::from_secs(180);

/// An age that was told, as this host may have measured it: clocks run at different speeds.
pub(super) fn with_margin(age: Duration) -> Duration {
    age.saturating_add(age / 4)
}

/// So long before a moment.
pub(super) fn before(moment: BootTime, age: Duration) -> BootTime {
    BootTime::from_nanos(moment.as_nanos().saturating_sub(nanos(age)))
}

pub(super) fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

/// Converts a remote gateway's response to a watermark on this host's clock. `said` is the clock
/// reading that it echoed, and `age` the age of its horizon, both in nanoseconds.
pub(super) fn moment_of((said, age): (u64, u64), now: BootTime) -> BootTime {
    // A reading from the future cannot be one that this host sent.
    before(BootTime::from_nanos(said).min(now), with_margin(Duration::from_nanos(age)))
}

/// Returns whether this peer may speak for its region: it has a horizon, and no evidence of peers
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
/// `None` if this peer cannot [speak for the region](covers_region).
pub(crate) async fn age_here(registry: &Registry) -> Result<Option<Duration>, PublishError> {
    // No horizon covers what waits in the own queue: it is numbered first.
    registry.token_requests().issue().await?;
    let age = || registry.time().now().saturating_since(registry.horizon().proven());
    Ok(covers_region(registry).then(age))
}

/// The streams of this region that carry what a gateway has imported, the latest first: its own, and those of the gateways before it. A
/// token of all writers would name streams whose gaps have nothing to do with other regions.
#[derive(Debug, Default)]
pub(crate) struct Carriers(Mutex<Vec<(Origin, Seq, BootTime)>>);

impl Carriers {
    /// What is imported rests on these records too. Returns a token for all that it rests on.
    pub(super) fn add(&self, marks: &[(Origin, Seq)], now: BootTime) -> ConsistencyToken {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|&(.., since)| now.saturating_since(since) < CARRIERS_KEPT);
        for &(origin, seq) in marks.iter().rev() {
            let known = all.iter().position(|&(other, ..)| other == origin);
            let seq = known.map_or(seq, |at| all.remove(at).1.max(seq));
            all.insert(0, (origin, seq, now));
        }
        let token = ConsistencyToken::new(all.iter().map(|&(origin, seq, _)| (origin, seq)));
        // No more than a token holds.
        all.truncate(token.marks().len());
        token
    }
}

/// What a gateway knows of other regions: everything that one had published before its moment is published here, up to its token.
#[derive(Debug, Default)]
pub(crate) struct Moments(Mutex<BTreeMap<Label, (BootTime, ConsistencyToken)>>);

impl Moments {
    /// A gateway of the region was `age` behind at most when it heard that it is `said` here, and the token covers all that came before.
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

    /// How old what is here of a region may be.
    pub(super) fn freshness(&self, region: &str, now: BootTime) -> Option<Freshness> {
        let moments = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (moment, token) = moments.get(region)?;
        Some(Freshness { age_ns: nanos(now.saturating_since(*moment)), token: token.to_string() })
    }
}

/// A gateway's answer: how old another region may be at a peer that has reached a token.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Freshness {
    age_ns: u64,
    token: String,
}

impl Freshness {
    /// How old the region may be at the gateway.
    pub(crate) const fn age(&self) -> Duration {
        Duration::from_nanos(self.age_ns)
    }

    /// Waits until this peer has the records that the age rests on, and returns their token; `None` if they don't come.
    pub(crate) async fn reach(&self, registry: &Registry) -> Option<ConsistencyToken> {
        let token = self.token.parse().ok()?;
        let until = registry.time().now().as_nanos().saturating_add(nanos(RECORDS_PATIENCE));
        registry.token_requests().reach(&token, BootTime::from_nanos(until)).await.ok()?;
        Some(token)
    }
}

/// What gateways have said, and this peer may not have applied yet.
#[derive(Debug, Default)]
pub(crate) struct Claims {
    /// When the answer came, and the moment before which everything had been published here by then.
    waiting: VecDeque<(BootTime, BootTime)>,
}

impl Claims {
    /// Asked at one moment, a gateway has said by another one that another region is so old here. What it had published may be as young
    /// as its answer.
    pub(crate) fn hear(&mut self, (asked, heard): (BootTime, BootTime), age: Duration) {
        if self.waiting.len() < CLAIMS_MAX {
            self.waiting.push_back((heard, before(asked, with_margin(age))));
        }
    }

    /// The latest moment that holds here, where everything is applied that this region had published before `own`.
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
