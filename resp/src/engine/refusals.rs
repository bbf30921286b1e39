//! Reports each [`Refusal`] as a finding while the condition behind it lasts.

use std::collections::BTreeMap;
use std::time::Duration;

use weft::inspect::LASTING;
use weft::status::Severity::{Critical, Warning};
use weft::status::{Finding, code};

use super::Engine;
use crate::bugs::Bug;
use crate::command::{Refusal, memory_limit};
use crate::config::{DATABASES, Eviction};

/// A condition that returns within this time has not ended. Expiry, for example, lets a few writes
/// into a full database.
const LAPSE_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Refusals {
    spells: BTreeMap<Refusal, Spell>,
    /// When the first and the latest request timed out since a leader last responded.
    pub(super) unanswered: Option<(Duration, Duration)>,
}

#[derive(Debug)]
struct Spell {
    first_at: Duration,
    last_at: Duration,
    finding: Finding,
}

impl Engine {
    pub(super) fn observe_refusals(&mut self) {
        let now = self.now;
        self.refusals
            .unanswered
            .take_if(|(_, last)| now >= *last + 2 * LASTING || self.election.is_leader());
        for refusal in Refusal::all() {
            let timeouts = self.refusals.unanswered.filter(|_| refusal == Refusal::NoLeader);
            let began_at = timeouts.map_or(now, |(first, _)| first);
            let first_at = self.refusals.spells.get(&refusal).map_or(began_at, |it| it.first_at);
            if let Some(finding) = self.diagnose(refusal).filter(|_| !self.progress.is_leaving()) {
                self.refusals.spells.insert(refusal, Spell { first_at, last_at: now, finding });
            }
        }
        self.refusals.spells.retain(|_, spell| now < spell.last_at + LAPSE_MAX);
    }

    pub(super) fn lasting_refusals(&self) -> impl Iterator<Item = &Finding> {
        let is_hasty = Bug::ReportsBriefRefusals.is(self.election.bug);
        let lasts = move |spell: &&Spell| spell.last_at >= spell.first_at + LASTING || is_hasty;
        self.refusals.spells.values().filter(lasts).map(|spell| &spell.finding)
    }

    /// Returns the finding if clients get this refusal now, from this agent or from its leader.
    fn diagnose(&self, refusal: Refusal) -> Option<Finding> {
        let (config, is_serving) = (&self.config, self.progress.is_serving());
        Some(match refusal {
            Refusal::Loading => {
                (!is_serving).then_some(())?;
                // The mesh reports the causes that waiting does not resolve as critical.
                let cause = self.progress.refusal.as_deref();
                let cause = cause.unwrap_or("the databases are being loaded; wait for the copy");
                let text = format!("Redis commands get -LOADING: {cause}");
                Finding::from_warning(code::REDIS_LOADING, Warning, &text)
            }
            Refusal::Full => self.diagnose_full()?,
            Refusal::NoReplicas => {
                let wanted = self.leader_config().min_replicas_to_write;
                (is_serving && self.lacks_replicas(wanted)).then_some(())?;
                Finding::new(
                    code::REDIS_NO_REPLICAS,
                    Critical,
                    format!(
                        "Redis writes get -NOREPLICAS: they need {} more than the leader",
                        match wanted {
                            1 => "one agent".to_owned(),
                            count => format!("{count} agents"),
                        }
                    ),
                    "start or reconnect agents, or lower --resp-min-replicas",
                )
            }
            Refusal::Stale => {
                (is_serving && self.progress.is_stale).then_some(())?;
                Finding::new(
                    code::REDIS_STALE,
                    Critical,
                    "Redis reads get -STALE: this agent may lag by more than --resp-max-staleness",
                    "restore or forget the peers that it waits for, or raise the bound",
                )
            }
            Refusal::NoLeader => {
                let is_cut_off = |leader| !self.election.is_reachable(leader);
                let has_none = self.leader_name().is_none()
                    || self.election.followed().is_some_and(is_cut_off);
                let keeps_timing_out =
                    self.refusals.unanswered.is_some_and(|(first, last)| last >= first + LAPSE_MAX);
                (is_serving && (has_none || keeps_timing_out)).then_some(())?;
                Finding::new(
                    code::REDIS_NO_LEADER,
                    Critical,
                    "Redis writes fail: no leader answers this agent",
                    "check the links with `weft doctor`, and the leader's load and scripts",
                )
            }
            Refusal::NoGroup => {
                let is_needed = (0..DATABASES).any(|db| self.modes.is_own(db));
                (is_needed && self.host.lacks_strong_leader()).then_some(())?;
                Finding::new(
                    code::REDIS_NO_VOTERS,
                    Critical,
                    "commands on strong Redis databases fail: no voter leads",
                    "start voters with --voters and --strong-dir, and see `weft strong status` on \
                     this agent if they already run",
                )
            }
            Refusal::Mismatch => {
                let foreign = self.agreement.foreign_databases(self.election.followed());
                let differs = |db| config.strong_databases[db] != self.modes.is_own(db);
                let db = (0..DATABASES).find(|&db| foreign.contains(db) || differs(db))?;
                let setting = if differs(db) { "strong-databases" } else { "database" };
                Finding::new(
                    code::REDIS_DATABASE_REFUSED,
                    Critical,
                    format!(
                        "commands on Redis database {db} fail: other agents store it elsewhere"
                    ),
                    format!("give all agents the same --resp-{setting}"),
                )
            }
            Refusal::TooManyClients => {
                self.has_max_clients().then_some(())?;
                Finding::new(
                    code::REDIS_MAX_CLIENTS,
                    Critical,
                    format!(
                        "new Redis connections are refused at the limit of {}",
                        config.max_clients
                    ),
                    "close some, or raise --resp-max-clients and the limit on open files",
                )
            }
        })
    }

    fn diagnose_full(&self) -> Option<Finding> {
        let (max, policy) = memory_limit(&self.keyspace, &self.config)?;
        self.keyspace.is_full(max, policy).then_some(())?;
        let policy = match self.keyspace.allowed_eviction.into_iter().fold(policy, Eviction::within)
        {
            shared if shared == policy => policy.to_string(),
            shared => format!("{shared} of another region"),
        };
        Some(Finding::new(
            code::REDIS_FULL,
            Critical,
            format!(
                "Redis writes get -OOM: the databases are full at {max} bytes, and the \
                 policy {policy} can evict nothing"
            ),
            "delete keys, raise --resp-maxmemory or change --resp-maxmemory-policy",
        ))
    }
}
