//! The parts of supervising a command for which Linux gives stronger guarantees than POSIX.

#[cfg(target_os = "linux")]
#[cfg_attr(feature = "portable", expect(dead_code, reason = "linted with `--all-features`"))]
mod linux;
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
mod portable;
mod process;

#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub(super) use linux::{
    Timer, adopt_orphans, die_with_parent, may_have_descendants, own_executable, processes,
};
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
pub(super) use portable::{
    Timer, adopt_orphans, die_with_parent, may_have_descendants, own_executable, processes,
};
pub(super) use process::Process;
