//! Gateway warnings: why freshness or `applied` is being withheld.
//!
//! Most causes also occur briefly in normal operation, so a warning appears in the mesh status and
//! the log only once its cause has lasted for a while.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use super::Inner;
use crate::log;
use crate::region::freshness::covers_region;
use crate::registry::Registry;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Longer than a failover or an ordinary anti-entropy round takes.
const WARN_AFTER: Duration = Duration::from_secs(2);
/// A connected link reports its freshness twice a second, so this much lag means that it is stuck.
const LAG_WARN_THRESHOLD: Duration = Duration::from_secs(10);

/// Withdraws the warnings when the gateway stops.
struct WarningsGuard<'a>(&'a Registry);

impl Drop for WarningsGuard<'_> {
    fn drop(&mut self) {
        self.0.reports.gateway_warnings.store(Arc::default());
    }
}

impl Inner {
    /// Keeps the warnings in the mesh status current, and logs each one when it appears.
    pub(super) async fn publish_warnings(self: Arc<Self>) {
        let guard = WarningsGuard(&self.importer.registry);
        let mut first_seen = BTreeMap::<String, Instant>::new();
        while self.mesh.is_running() {
            let now = self.runtime.now();
            let with_start = |warning: String| {
                let start = first_seen.get(&warning).copied().unwrap_or(now);
                (warning, start)
            };
            first_seen = self.problems().into_iter().map(with_start).collect();
            let lasting = first_seen.iter().filter(|(_, start)| now >= **start + WARN_AFTER);
            let lasting: Arc<Vec<_>> = Arc::new(lasting.map(|(text, _)| text.clone()).collect());
            let previous = guard.0.reports.gateway_warnings.swap(Arc::clone(&lasting));
            for warning in lasting.iter().filter(|warning| !previous.contains(warning)) {
                let warning = warning.clone();
                log::warn!("{warning}");
            }
            self.runtime.sleep(CHECK_INTERVAL).await;
        }
    }

    fn problems(&self) -> Vec<String> {
        let mut problems = Vec::from_iter(self.discovery_problem());
        problems.extend(self.importer.barred_routes(&self.importer.shared.routes(&self.mesh)));
        for session in self.sessions().values().filter(|session| session.imports) {
            let region = session.region.as_str();
            problems.extend(session.connection.gaps.warnings(region));
            let limit = LAG_WARN_THRESHOLD.saturating_add(self.source_lag);
            if self.importer.freshness(region).is_some_and(|freshness| freshness.age() > limit) {
                problems.push(format!(
                    "region {region} is connected, but its lag exceeds {limit:?}; see the status \
                     of its gateways"
                ));
            }
        }
        problems
    }

    fn discovery_problem(&self) -> Option<String> {
        const WITHHELD: &str = "other regions get no lag and no `applied` from this gateway";
        let registry = &self.importer.registry;
        let (discovered, is_covered) =
            (registry.discovered.load(), covers_region(registry, self.min_members));
        let (live, min) = (discovered.live_since.len() + 1, self.min_members);
        if live < min {
            return Some(format!(
                "only {live} of the {min} members that this gateway requires are live, so \
                 {WITHHELD}; restore the connection, or lower its minimum"
            ));
        }
        let unmet =
            Vec::from_iter(registry.reports.unmet_members().keys().take(8).cloned()).join(", ");
        if !unmet.is_empty() {
            return Some(format!(
                "members from before this gateway's restart are missing ({unmet}), so {WITHHELD}; \
                 restore the connection, or run `weft forget` here for each that is gone"
            ));
        }
        if !discovered.silent_seeds.is_empty() {
            let seeds = discovered.silent_seeds.join(", ");
            let effect = if is_covered {
                "the lag and `applied` that this gateway reports leave those peers out"
            } else {
                WITHHELD
            };
            return Some(format!(
                "seeds have never answered ({seeds}), so {effect}; restore the connection, or \
                 remove peers that no longer exist from the seeds"
            ));
        }
        if !is_covered {
            return Some(format!(
                "the horizon does not cover all peers of this region yet, so {WITHHELD}"
            ));
        }
        (self.may_be_undiscovered() && self.withheld_while_alone.load(Relaxed)).then(|| {
            "this gateway has no seeds and has just started, so it is waiting for its peers to find \
             it before it vouches for this region; give it seeds to avoid the delay"
                .to_owned()
        })
    }
}
