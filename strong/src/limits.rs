//! Limits and timeouts. Those that the state machine enforces must be equal on all voters.

use std::time::Duration;

/// The longest key or lock name.
pub const KEY_BYTES_MAX: usize = 1 << 10;
/// The longest namespace or voter name.
pub const NAME_BYTES_MAX: usize = 255;
/// The most bytes of keys and values in one transaction, and separately in its results.
pub const TXN_BYTES_MAX: usize = 512 << 10;
/// The most comparisons in a transaction, and the most operations in each of its branches.
pub const TXN_OPS_MAX: usize = 128;
/// The most keys that one transaction deletes by prefix, which bounds the time that it takes.
pub const PREFIX_DELETIONS_MAX: usize = 10_000;
/// The size of a group's state, which every voter keeps in memory.
pub const STATE_BYTES_MAX: usize = 256 << 20;
/// Lock requests may take this much beyond [`STATE_BYTES_MAX`], so that values cannot crowd them
/// out. It holds [`LOCK_REQUESTS_MAX`] requests whose name and value have 128 bytes.
pub const LOCK_RESERVE_BYTES: usize = 16 << 20;
/// The bytes charged to the state for each value, result or lock request, besides its content.
pub const ITEM_OVERHEAD_BYTES: usize = 128;
/// The most open sessions. Each process that writes has one.
pub const SESSIONS_MAX: usize = 4_096;
/// The most commands of one session whose results are awaited.
pub const SESSION_WINDOW: u64 = 1_024;
/// Once a session's stored results reach this size, only its oldest awaited command is executed.
pub const SESSION_RESULT_BYTES_MAX: usize = 8 << 20;
/// A session without commands for this long is closed.
pub const SESSION_IDLE_MAX: Duration = Duration::from_secs(60);
/// The most holders and waiters of all locks.
pub const LOCK_REQUESTS_MAX: usize = 65_536;
/// The largest value that a lock request carries, such as the address of an elected leader.
pub const LOCK_VALUE_BYTES_MAX: usize = 1 << 10;
/// The shortest time to live of a lock. With less, an election would routinely cost the lock.
pub const LOCK_TTL_MIN: Duration = Duration::from_secs(2);
/// The time to live of a lock unless another is set.
pub const LOCK_TTL_DEFAULT: Duration = Duration::from_secs(10);
/// The longest time to live of a lock. A recovered group grants no locks for this long.
pub const LOCK_TTL_MAX: Duration = Duration::from_secs(300);
/// How long a call waits for its result unless another timeout is set.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The most unfinished calls of one process.
pub const CALLS_MAX: usize = 65_536;
/// The most voters. Each one more slows down writes, and seven survive three failures.
pub const VOTERS_MAX: usize = 7;
/// The most processes with a read lease.
pub const LEASED_READERS_MAX: usize = 64;
/// The most namespaces that one process reads under its lease.
pub const LEASED_NAMESPACES_MAX: usize = 256;
/// How long the leader honours a read lease.
pub const LEASE_DURATION: Duration = Duration::from_secs(1);

/// Returns the part of a lock's or lease's lifetime for which its holder relies on it.
///
/// The margin covers clocks that are slewed by 8.3 %, chrony's default maximum, at both ends.
#[must_use]
pub fn trusted_part(lifetime: Duration) -> Duration {
    lifetime * 4 / 5
}
