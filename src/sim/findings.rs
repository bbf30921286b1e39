//! Turns a panic during a run into a finding.

use std::panic::{AssertUnwindSafe, catch_unwind};

/// Calls `run` and converts a panic into a finding.
///
/// Asserting unwind safety is sound because any half-updated state is dropped with the run.
pub(super) fn catch_panic<T>(run: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(run)).map_err(|panic| {
        let text = panic
            .downcast_ref::<String>()
            .map(String::as_str)
            .or_else(|| panic.downcast_ref::<&str>().copied())
            .unwrap_or("non-string panic payload");
        format!("panicked: {text}")
    })
}
