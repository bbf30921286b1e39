//! The bugs that can be injected, and the settings under which each matters.

use std::time::Duration;

use super::plan::{CachePlan, Drill, Incident, MS, Moment, Plan, Repeat, SECOND};
use super::schema::Kind;
use crate::bugs::StalenessBug;

/// The bugs that can be injected, by their `weft-sim application --plant` names.
pub const BUGS: &[(&str, StalenessBug)] = &[
    ("announces-without-ack", StalenessBug::AnnouncesWithoutAck),
    ("no-initial-clear", StalenessBug::NoInitialClear),
    ("flushes-unrepeated", StalenessBug::FlushesUnrepeated),
    ("repeats-unfenced", StalenessBug::RepeatsUnfenced),
    ("no-slew-margin", StalenessBug::NoSlewMargin),
    ("shares-after-repeat", StalenessBug::SharesAfterRepeat),
    ("drops-on-overflow", StalenessBug::DropsOnOverflow),
    ("forgets-doubts", StalenessBug::ForgetsDoubts),
    ("strips-attachments", StalenessBug::StripsAttachments),
    ("ignores-gaps", StalenessBug::IgnoresGaps),
    ("joins-hung-loads", StalenessBug::JoinsHungLoads),
    ("retries-forever", StalenessBug::RetriesForever),
    ("repeats-each-drop", StalenessBug::RepeatsEachDrop),
    ("shares-overflow", StalenessBug::SharesOverflow),
    ("doubts-refusals", StalenessBug::DoubtsRefusals),
    ("forgets-slow-loads", StalenessBug::ForgetsSlowLoads),
    ("hedges-every-load", StalenessBug::HedgesEveryLoad),
    ("shares-uncommitted", StalenessBug::SharesUncommitted),
    ("begins-unannounced", StalenessBug::BeginsUnannounced),
    ("intents-invalidate", StalenessBug::IntentsInvalidate),
    ("resolves-early", StalenessBug::ResolvesEarly),
    ("ignores-resolutions", StalenessBug::IgnoresResolutions),
    ("ignores-oldest-open", StalenessBug::IgnoresOldestOpen),
    ("forgets-early-resolutions", StalenessBug::ForgetsEarlyResolutions),
    ("every-holder-publishes", StalenessBug::EveryHolderPublishes),
    ("only-first-rank-publishes", StalenessBug::OnlyFirstRankPublishes),
    ("verdict-resolves", StalenessBug::VerdictResolves),
    ("drop-resolves", StalenessBug::DropResolves),
    ("trusts-open-writes", StalenessBug::TrustsOpenWrites),
    ("skips-joiners", StalenessBug::SkipsJoiners),
    ("no-default-repeat", StalenessBug::NoDefaultRepeat),
    ("strict-by-default", StalenessBug::StrictByDefault),
    ("forgets-written-keys", StalenessBug::ForgetsWrittenKeys),
    ("never-expires", StalenessBug::NeverExpires),
    ("guard-ignores-loads", StalenessBug::GuardIgnoresLoads),
    ("all-loads-private", StalenessBug::AllLoadsPrivate),
    ("trusts-other-tasks", StalenessBug::TrustsOtherTasks),
    ("cancel-keeps-loads", StalenessBug::CancelKeepsLoads),
    ("keeps-plain-loads", StalenessBug::KeepsPlainLoads),
    ("serves-plain-values", StalenessBug::ServesPlainValues),
];

/// Returns settings that need the mechanism which `bug` breaks. Requests and faults stay random.
pub(super) fn plan_for(bug: StalenessBug, seed: u64) -> Plan {
    use StalenessBug as Bug;
    let plain = Plan {
        seed,
        kinds: &[Kind::User],
        rebuilds: true,
        query_max: 5 * MS,
        commit_max: 20 * MS,
        peers: 3,
        regions: 1,
        kills_jobs: true,
        queue_records: 1_024,
        ..Plan::default()
    };
    let lagging =
        |delay: Duration| Plan { repeat: Repeat::After(delay), lag: delay * 99 / 100, ..plain };
    let incident = |incident| Plan::for_incident(incident, seed);
    let drill = |drill| Plan::for_drill(drill, seed);
    match bug {
        Bug::AnnouncesWithoutAck => plain,
        Bug::NoInitialClear => lagging(3 * SECOND),
        Bug::FlushesUnrepeated => {
            Plan { partitions: true, log_age: Some(200 * MS), ..lagging(3 * SECOND) }
        }
        Bug::RepeatsUnfenced => Plan { query_max: 600 * MS, ..lagging(100 * MS) },
        Bug::NoSlewMargin => Plan { slews: true, ..lagging(3 * SECOND) },
        Bug::SharesAfterRepeat => {
            let cache = CachePlan { has_loader: true, shares_loads: true, ..CachePlan::default() };
            Plan { caches: [cache; 2], slews: true, ..lagging(SECOND) }
        }
        Bug::DropsOnOverflow => Plan { repeat_bytes: Some(32), ..lagging(500 * MS) },
        Bug::ForgetsDoubts => Plan { cancellation: 0.3, commit_max: 800 * MS, ..plain },
        Bug::StripsAttachments => Plan { tags: true, ..plain },
        Bug::IgnoresGaps => Plan { kinds: &[Kind::User, Kind::Page], loss: 0.1, ..plain },
        Bug::JoinsHungLoads => Plan { trouble: 0.5, has_crowds: true, ..plain },
        Bug::RetriesForever => {
            let caches = [CachePlan { has_loader: true, ..CachePlan::default() }; 2];
            Plan { caches, leases: true, has_crowds: true, query_max: 600 * MS, ..plain }
        }
        // With repeats, even the model reloads on a third of the reads.
        Bug::RepeatsEachDrop => {
            Plan { repeat: Repeat::Disabled, ..incident(Incident::FailingWrites) }
        }
        Bug::SharesOverflow => incident(Incident::Overflow),
        Bug::DoubtsRefusals => incident(Incident::Outage),
        Bug::ForgetsSlowLoads => incident(Incident::SlowQueries),
        Bug::HedgesEveryLoad => incident(Incident::Stall),
        Bug::SharesUncommitted | Bug::TrustsOtherTasks | Bug::CancelKeepsLoads => {
            Plan { rollbacks: 0.5, ..plain }
        }
        Bug::GuardIgnoresLoads => Plan { rollbacks: 0.5, holds_invalidations: true, ..plain },
        Bug::KeepsPlainLoads => {
            let plan = Plan { tags: true, has_plain_readers: true, ..plain };
            Plan { rollbacks: 0.5, holds_invalidations: true, ..plan }
        }
        Bug::ServesPlainValues => Plan { tags: true, has_plain_readers: true, ..plain },
        Bug::ForgetsWrittenKeys => Plan { lag: 300 * MS, ..plain },
        Bug::NoDefaultRepeat => Plan { lag: 300 * MS, ..drill(Drill::Writes) },
        Bug::IntentsInvalidate | Bug::StrictByDefault => drill(Drill::Writes),
        Bug::BeginsUnannounced
        | Bug::IgnoresResolutions
        | Bug::IgnoresOldestOpen
        | Bug::ForgetsEarlyResolutions
        | Bug::EveryHolderPublishes => drill(Drill::Crash(Moment::Committed)),
        Bug::OnlyFirstRankPublishes => {
            // The names decide the ranks, so a joiner is the first only in meshes of some sizes.
            let peers = 4 + (seed % 10) as usize;
            Plan { peers, log_age: Some(SECOND), ..drill(Drill::Crash(Moment::Committed)) }
        }
        Bug::ResolvesEarly => drill(Drill::Crash(Moment::Queued)),
        Bug::DropResolves => drill(Drill::Crash(Moment::Dropped)),
        Bug::VerdictResolves => drill(Drill::FalseVerdict),
        Bug::SkipsJoiners => drill(Drill::Replacement),
        Bug::TrustsOpenWrites => drill(Drill::HungWrite),
        Bug::NeverExpires => drill(Drill::Bypass),
        Bug::AllLoadsPrivate => drill(Drill::Overlap),
    }
}
