//! Runs real engines on simulated peers in virtual time, with clients that speak RESP.
//!
//! | Module | Contents |
//! | --- | --- |
//! | `value`, `cluster` | Replies, and the agents with their connections |
//! | `history`, `workload` | What clients send, and the record of what they saw |
//! | `checkers` | The guarantees, as properties of that record alone |
//! | `run`, `scenarios` | Seeded runs of the workload under each kind of fault |
//! | `injected_bugs` | Proof that the checkers notice when a safeguard is missing |
//! | `races` | The same proof for races that random runs rarely hit |
//! | `guarantees` | One test for each documented outcome, including the unwelcome ones |
//! | `outages`, `starts` | One agent or link is in trouble, starts alone or has other settings |
//! | `consumers` | A shutdown lets the consumers of a queue record their jobs |
//! | `crashes` | All agents crash during or after saves, and restore snapshots of different ages |
//! | `order` | Followers show the leader's writes in order, and each transaction whole |
//! | `atomic` | Atomicity at the limits of the server, and valid databases after a partition |
//! | `storage` | Packed collections, and the cost of commands on large keys |
//! | `large`, `streams` | Values that take several entries, and streams across agents |
//! | `edits` | Edits that avoid rewriting their key, through restarts and partitions |
//! | `one_server` | Subscribers, reads, events, settings and statistics on any agent |
//! | `client_list`, `changed_flags`, `large_replies` | The same for connections, flags and replies |
//! | `regions` | Another region destroys no data, and edits of packed collections merge |
//! | `strong` | Strong databases: their commands, limits and behaviour under faults |
//!
//! A failure names its seed. To repeat it, run `TEST_SEEDS=17..18 scripts/test.sh resp TEST`.

mod atomic;
mod changed_flags;
mod checkers;
mod client_list;
mod cluster;
mod consumers;
mod crashes;
mod edits;
mod guarantees;
mod history;
mod injected_bugs;
mod large;
mod large_replies;
mod mass_failure;
mod one_server;
mod order;
mod outages;
mod races;
mod refusals;
mod regions;
mod run;
mod scenarios;
mod starts;
mod storage;
mod streams;
#[cfg(feature = "strong")]
mod strong;
mod value;
mod workload;

use std::time::Duration;

const fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}

const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}
