//! Compares this peer's wall clock with one member's at a time, which also covers idle peers.

use std::sync::Arc;
use std::time::Duration;

use super::inspector::Inspector;
use super::source::Source;
use crate::finding::{Finding, Severity, code};

/// A peer with a wrong clock notices at its first comparison, so they can be rare.
const INTERVAL: Duration = Duration::from_secs(30);
/// The difference at which `weft doctor` fails. Caches work with any, so health is not affected.
const INFO_SKEW: Duration = Duration::from_secs(2);
/// The difference from which peers ignore each other's timestamps.
const WARNING_SKEW: Duration = Duration::from_secs(60);

/// Visits the live members in turn, and stays with one for as long as its clock differs.
pub(crate) async fn compare_clocks(source: Arc<Source>) {
    let Some(shared) = &source.shared else { return };
    let (inspector, runtime) = (Inspector::new(Arc::clone(&source)), source.runtime());
    let mut peer = source.name.clone();
    loop {
        runtime.sleep(INTERVAL).await;
        // Not `source.view()`, which would make the loop publish more views.
        let view = shared.view.load_full();
        let live = view.members.iter().filter(|member| member.state.is_live() && !member.is_self);
        let names = live.map(|member| &member.name);
        if source.clock_skew.load().is_none() || !names.clone().any(|name| *name == peer) {
            source.clock_skew.store(None);
            let Some(next) = names.min_by_key(|&name| (*name <= peer, name)) else { continue };
            peer.clone_from(next);
        }
        drop(view);
        let before = runtime.wall();
        if let Ok(links) = inspector.selected_links(&peer, &[], None).await {
            let finding =
                judge(&peer, Duration::from_micros(links.wall_us), before, runtime.wall());
            source.clock_skew.store(finding.map(Arc::new));
        }
    }
}

/// Judges a `reading` that was taken between two of this peer's, however long that took.
fn judge(peer: &str, reading: Duration, before: Duration, after: Duration) -> Option<Finding> {
    let (skew, direction) = if reading > after {
        (reading.saturating_sub(after), "ahead of")
    } else {
        (before.saturating_sub(reading), "behind")
    };
    let (severity, amount) = match skew {
        _ if skew > WARNING_SKEW => (Severity::Warning, "a minute"),
        _ if skew > INFO_SKEW => (Severity::Info, "two seconds"),
        _ => return None,
    };
    let message = format!(
        "clock skew: the wall clock of {peer} is more than {amount} {direction} this peer's"
    );
    Some(Finding::new(code::CLOCK_SKEW, severity, message, "synchronise both with NTP").about(peer))
}
