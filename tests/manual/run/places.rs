//! The addresses, paths and cluster name that replace those in an example's text.
//!
//! Each test has its own thread, and with it its own replacements.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::process;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

static CLUSTERS: AtomicU32 = AtomicU32::new(0);

thread_local! {
    static PLACES: RefCell<BTreeMap<&'static str, &'static str>> = RefCell::default();
    static CLUSTER: &'static str =
        format!("shop_{}_{}", process::id(), CLUSTERS.fetch_add(1, Relaxed)).leak();
}

/// Makes examples on this thread use `actual` where their text has `documented`.
pub(crate) fn set(documented: &'static str, actual: impl ToString) {
    PLACES.with_borrow_mut(|places| places.insert(documented, actual.to_string().leak()));
}

/// Returns the replacement for `documented`. Panics if there is none, so that an example never
/// reaches a socket or file that its test did not create.
pub(crate) fn get(documented: &str) -> &'static str {
    let actual = PLACES.with_borrow(|places| places.get(documented).copied());
    actual.unwrap_or_else(|| panic!("call `places::set` for {documented:?}"))
}

pub(crate) fn cluster() -> &'static str {
    CLUSTER.with(|name| *name)
}
