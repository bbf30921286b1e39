//! The bugs that can be injected, and the settings under which each matters.

use std::time::Duration;

use super::plan::{CachePlan, Incident, MS, Plan, SECOND};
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
];

/// Returns settings that need the mechanism which `bug` breaks. Requests and faults stay random.
pub(super) fn plan_for(bug: StalenessBug, seed: u64) -> Plan {
    let plain = Plan {
        seed,
        kinds: &[Kind::User],
        rebuilds: true,
        query_max: 5 * MS,
        commit_max: 20 * MS,
        peers: 3,
        regions: 1,
        queue_records: 1_024,
        ..Plan::default()
    };
    let lagging =
        |delay: Duration| Plan { repeat_after: Some(delay), lag: delay * 99 / 100, ..plain };
    match bug {
        StalenessBug::AnnouncesWithoutAck | StalenessBug::BeginsUnannounced => {
            Plan { repeat_after: Some(100 * MS), ..plain }
        }
        StalenessBug::NoInitialClear => lagging(3 * SECOND),
        StalenessBug::FlushesUnrepeated => {
            Plan { partitions: true, log_age: Some(200 * MS), ..lagging(3 * SECOND) }
        }
        StalenessBug::RepeatsUnfenced => Plan { query_max: 600 * MS, ..lagging(100 * MS) },
        StalenessBug::NoSlewMargin => Plan { slews: true, ..lagging(3 * SECOND) },
        StalenessBug::SharesAfterRepeat => {
            let cache = CachePlan { has_loader: true, shares_loads: true, ..CachePlan::default() };
            Plan { caches: [cache; 2], slews: true, ..lagging(SECOND) }
        }
        StalenessBug::DropsOnOverflow => Plan { repeat_bytes: Some(32), ..lagging(500 * MS) },
        StalenessBug::ForgetsDoubts => Plan { cancellation: 0.3, commit_max: 800 * MS, ..plain },
        StalenessBug::StripsAttachments => Plan { tags: true, ..plain },
        StalenessBug::IgnoresGaps => Plan { kinds: &[Kind::User, Kind::Page], loss: 0.1, ..plain },
        StalenessBug::JoinsHungLoads => Plan { trouble: 0.5, has_crowds: true, ..plain },
        StalenessBug::RetriesForever => {
            let caches = [CachePlan { has_loader: true, ..CachePlan::default() }; 2];
            Plan { caches, leases: true, has_crowds: true, query_max: 600 * MS, ..plain }
        }
        StalenessBug::RepeatsEachDrop => Plan::for_incident(Incident::FailingWrites, seed),
        StalenessBug::SharesOverflow => Plan::for_incident(Incident::Overflow, seed),
        StalenessBug::DoubtsRefusals => Plan::for_incident(Incident::Outage, seed),
        StalenessBug::ForgetsSlowLoads => Plan::for_incident(Incident::SlowQueries, seed),
        StalenessBug::HedgesEveryLoad => Plan::for_incident(Incident::Stall, seed),
        StalenessBug::SharesUncommitted => Plan { rollbacks: 0.5, ..plain },
        _ => plain,
    }
}
