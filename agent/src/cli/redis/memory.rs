//! Estimates the memory that an import needs, and detects a target that runs out of it.

use std::time::SystemTime;

use redis::{Arg, RedisResult};
use weft_resp::Estimator;

use super::content::{Change, Record};
use super::server::Server;
use super::{read, write};
use crate::cli::exit::{Failure, NEGATIVE};

const MIB: f64 = (1 << 20) as f64;
/// The factor by which a suggested limit exceeds the need, so that the application can write.
const HEADROOM: f64 = 1.1;

/// How the writes of a copy change the target's memory, in bytes.
#[derive(Default)]
pub(super) struct Estimate {
    growth: i64,
    /// The highest growth at any moment.
    peak: i64,
}

impl Estimate {
    /// Adds the writes of a batch.
    pub(super) fn add(&mut self, agent: &mut Server, changes: &[Change<'_>]) -> RedisResult<()> {
        let replaced = changes.iter().filter(|it| it.old.is_some()).map(|it| it.key);
        let mut sizes = read::sizes(agent, replaced)?.into_iter();
        let mut estimator =
            Estimator::new(agent.info.get("weft_is_packing") != Some("0"), SystemTime::now());
        let mut writes = Vec::new();
        for Change { key, old, new } in changes {
            let mut cost = |record| Cost::of(&mut estimator, agent, key, record);
            // The agent's user may lack `MEMORY`.
            let freed = old.as_ref().map_or(0, |old| {
                sizes.next().flatten().map_or_else(|| cost(old).bytes, |size| size as i64)
            });
            writes.push((cost(new), freed));
        }
        // Staged values are written last, and each is complete before the old one is deleted.
        writes.sort_by_key(|(cost, _)| cost.is_staged);
        for (cost, freed) in writes {
            self.growth += cost.bytes - freed;
            self.peak = self.peak.max(self.growth + if cost.is_staged { freed } else { 0 });
        }
        Ok(())
    }

    /// Fails if the writes would take the agents beyond their limit.
    pub(super) fn check(&self, agent: &mut Server) -> Result<(), Failure> {
        agent.info = agent.current_info()?;
        let used = agent.info.used();
        let is_exceeded = |limit: &i64| self.peak > 0 && used + self.peak > *limit;
        let Some(limit) = agent.info.limit().filter(is_exceeded) else { return Ok(()) };
        let needed = live_bytes(agent)?.unwrap_or(used) + self.peak;
        if needed <= limit {
            return Ok(());
        }
        let problem = format!("the import does not fit: {}", shortage(agent, limit, needed));
        Err(Failure::new(NEGATIVE, format!("nothing was copied, because {problem}")))
    }

    /// Fails if the target has evicted keys during the copy, of which the share `done` is over.
    pub(super) fn check_evictions(&self, target: &mut Server, done: f64) -> Result<(), Failure> {
        let (now, start) = (target.current_info()?, &target.info);
        let Some(limit) = now.limit() else { return Ok(()) };
        // Only a leader counts evictions. A follower shows them as memory that stays at the limit.
        let planned = start.used() + self.peak;
        let is_unplanned = now.used() > planned;
        let may_have_evicted = now.get("weft_is_leader") == Some("0")
            && now.get("maxmemory_policy") != Some("noeviction")
            && now.used() > limit - limit / 100
            && (is_unplanned || Some(limit) < start.limit());
        if now.number("evicted_keys") > start.number("evicted_keys") {
            Err(self.overflow(target, "has evicted keys", done))
        } else if may_have_evicted {
            Err(self.overflow(target, "is full and may have evicted keys", done))
        } else {
            Ok(())
        }
    }

    /// Describes a target that has filled up during the copy.
    pub(super) fn overflow(&self, target: &mut Server, event: &str, done: f64) -> Failure {
        let now = match target.current_info() {
            Ok(info) => info,
            Err(failure) => return failure,
        };
        let (before, limit) = (target.info.used(), now.limit().unwrap_or(0));
        let extrapolated = before + ((now.used() - before).max(0) as f64 / done) as i64;
        let planned = Some(before + self.peak).filter(|&it| it > limit);
        let basis =
            if planned.is_some() { "" } else { "if the other keys are like those so far, " };
        let shortage = shortage(target, limit, planned.unwrap_or(extrapolated).max(limit));
        Failure::new(
            NEGATIVE,
            format!("the copy stopped, because {} {event}: {basis}{shortage}", target.name),
        )
    }
}

struct Cost {
    bytes: i64,
    is_staged: bool,
}

impl Cost {
    fn of(estimator: &mut Estimator, agent: &Server, key: &[u8], record: &Record) -> Self {
        let pages = write::pages(agent, key, &record.content);
        let is_staged = pages.len() > 1;
        for command in pages.into_iter().flatten().chain([write::expiry(key, record)]) {
            let bytes = |arg| if let Arg::Simple(bytes) = arg { Some(bytes) } else { None };
            estimator.run(&Vec::from_iter(command.args_iter().filter_map(bytes)));
        }
        Self { bytes: estimator.take(key) as i64, is_staged }
    }
}

/// Adds up the agent's keys, if its user may. Unlike `used_memory`, the sum leaves out deleted and
/// expired collections, which the agent frees on demand.
fn live_bytes(agent: &mut Server) -> Result<Option<i64>, Failure> {
    let mut total = 0;
    for db in agent.info.databases().unwrap_or_default() {
        let mut cursor = Some(0);
        while cursor.is_some() {
            let Ok(keys) = agent.select(db).and_then(|()| agent.scan(&mut cursor)) else {
                return agent.recover().map(|()| None);
            };
            let sizes = read::sizes(agent, keys.iter().map(Vec::as_slice)).ok();
            let Some(sum) = sizes.and_then(|all| all.into_iter().sum::<Option<usize>>()) else {
                return agent.recover().map(|()| None);
            };
            total += sum as i64;
        }
    }
    Ok(Some(total))
}

fn shortage(target: &Server, limit: i64, needed: i64) -> String {
    let [limit, needed] = [limit, needed].map(|bytes| bytes as f64 / MIB);
    let size = (needed * HEADROOM).ceil();
    let remedy = if target.info.is_agent() {
        format!("give every agent --resp-maxmemory {size}MiB")
    } else {
        format!("set its maxmemory to {size}mb")
    };
    format!(
        "the target needs about {needed:.1} MiB in all, and its limit is {limit:.1} MiB; {remedy} \
         or more, or delete keys"
    )
}
