//! Atomicity at the server's limits, and the validity of a database after a partition.
//!
//! | Module | Contents |
//! | --- | --- |
//! | `limits` | One test for each limit that can interrupt a transaction or script |
//! | `healing` | Conflicting commands on the two sides of a partition |
//! | `validity` | Checks that a converged database is a valid Redis database |
//! | `transfers` | A client whose transfers reach limits, and the check of their totals |
//! | `runs` | Seeded runs with those two checkers, and the bugs that they must catch |

mod healing;
mod limits;
mod runs;
mod transfers;
mod validity;

pub(super) use self::transfers::Transfers;
pub(super) use self::validity::check_validity;
