//! The state of the local peer that diagnostic requests read.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use tokio::sync::Semaphore;
use weft_cache::{BootTime, CacheStats};

use super::recorder::{Recorder, SAMPLE_INTERVAL};
use super::report::{Counters, Summary};
use crate::finding::code;
use crate::log;
use crate::publish::Publisher;
use crate::registry::Registry;
use crate::runtime::Runtime;
use crate::services::ServiceTables;
use crate::station::{Shared, loop_failed};
use crate::view::{Finding, HealthRules, HorizonStatus, OperationStats, Severity, View};

/// A function that adds to a summary.
pub(super) type Annotate = dyn Fn(&mut Summary) + Send + Sync;

/// Access to one peer's state. Unlike a [`Mesh`](crate::Mesh), it does not keep the peer running.
pub(crate) struct Source {
    /// The name that the peer was started with.
    pub(super) name: String,
    pub(super) registry: Arc<Registry>,
    pub(crate) services: ServiceTables,
    pub(crate) publisher: Publisher,
    /// `None` in a standalone mesh.
    pub(super) shared: Option<Arc<Shared>>,
    started_at: Instant,
    /// Names the builder's settings that have no effect.
    settings_warning: Option<String>,
    operations: Mutex<OperationStats>,
    health_rules: Mutex<HealthRules>,
    recorder: Mutex<Recorder>,
    /// The result of the last comparison of wall clocks.
    pub(super) clock_skew: ArcSwapOption<Finding>,
    /// Held by the thread that computes digests for an audit.
    pub(super) audit_permit: Arc<Semaphore>,
    /// One entry for each live [`Annotation`](super::Annotation).
    annotations: Mutex<Vec<Weak<Annotate>>>,
}

impl Source {
    /// `publisher` must not keep the peer in the mesh.
    pub(crate) fn new(
        name: String,
        settings_warning: Option<String>,
        registry: Arc<Registry>,
        publisher: Publisher,
        shared: Option<Arc<Shared>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            name,
            started_at: registry.runtime.now(),
            services: shared
                .as_ref()
                .map_or_else(|| ServiceTables::new(&registry), |it| it.services.clone()),
            registry,
            publisher,
            shared,
            settings_warning,
            operations: Mutex::default(),
            health_rules: Mutex::default(),
            recorder: Mutex::default(),
            clock_skew: ArcSwapOption::empty(),
            audit_permit: Arc::new(Semaphore::new(1)),
            annotations: Mutex::default(),
        })
    }

    pub(super) fn runtime(&self) -> &Runtime {
        &self.registry.runtime
    }

    pub(crate) fn uptime(&self) -> Duration {
        self.runtime().since(self.started_at)
    }

    /// Returns the event loop's latest view, and asks it to publish the next one sooner.
    pub(crate) fn view(&self) -> Option<Arc<View>> {
        let shared = self.shared.as_ref()?;
        shared.view_read.store(true, Ordering::Relaxed);
        Some(shared.view.load_full())
    }

    /// Returns the horizon of `view`, with its current age.
    pub(crate) fn horizon(&self, view: Option<&View>) -> HorizonStatus {
        let proven = self.registry.horizon().proven();
        let age =
            (proven > BootTime::NEVER).then(|| self.registry.time().now().saturating_since(proven));
        HorizonStatus { age, ..view.map(|view| view.horizon.clone()).unwrap_or_default() }
    }

    /// Adds the findings of the rest of the process to those of the event loop.
    pub(crate) fn with_process_findings(&self, mut findings: Vec<Finding>) -> Vec<Finding> {
        let mut add = |code, severity, warnings: &[String]| {
            findings
                .extend(warnings.iter().map(|text| Finding::from_warning(code, severity, text)));
        };
        add(code::GATEWAY, Severity::Warning, &self.registry.reports.gateway_warnings.load());
        add(code::PROCESS, Severity::Warning, &self.registry.warnings());
        add(code::PROCESS, Severity::Warning, log::warning().as_slice());
        add(code::IGNORED_SETTINGS, Severity::Info, self.settings_warning.as_slice());
        let (strong, now) = (self.registry.reports.strong_findings.load(), self.runtime().now());
        findings.extend(strong.iter().filter(|(due, _)| now >= *due).map(|(_, it)| it.clone()));
        // In a fork, the locks may be held forever.
        if self.publisher.is_here() && self.registry.mailbox().is_here() {
            findings.extend(self.registry.refusals.findings(now));
            let passing = self.passing_refusals();
            findings.extend(self.recorder().lasting(passing));
            findings.extend(self.services.findings());
        }
        // The event loop reports a clock that is far ahead from the peer's writes.
        if let Some(skew) = self.clock_skew.load().as_deref()
            && !findings.iter().any(|it| (&it.code, &it.peer) == (&skew.code, &skew.peer))
        {
            findings.push(skew.clone());
        }
        if self.shared.as_deref().is_some_and(Shared::has_failed) {
            findings.insert(0, loop_failed());
        }
        crate::finding::merge_namespaces(&findings)
    }

    /// Returns the present refusals that are normal for a moment, and faults if they last.
    fn passing_refusals(&self) -> Vec<Finding> {
        let writes = self.shared.as_ref().and_then(|shared| shared.queue.write_refusal());
        let writes = writes.map(|it| {
            Finding::from_warning(code::WRITES_EXHAUSTED, Severity::Critical, &it.to_string())
        });
        let acks = self.registry.mailbox().reserve_ack_slot().is_none().then(|| {
            let message = "too many calls are waiting for acknowledgements";
            let remedy = "restore the peers that do not answer, or use shorter timeouts";
            Finding::new(code::ACKS_EXHAUSTED, Severity::Warning, message, remedy)
        });
        [writes, acks, self.services.passing_refusal()].into_iter().flatten().collect()
    }

    /// Locks the statistics of waits for other regions.
    pub(crate) fn operations(&self) -> MutexGuard<'_, OperationStats> {
        self.operations.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn health_rules(&self) -> MutexGuard<'_, HealthRules> {
        self.health_rules.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reports the health rules that the recent waits for other regions violate.
    pub(super) fn operations_finding(&self) -> Option<Finding> {
        // A standalone mesh has no other regions, and takes no samples.
        self.shared.as_ref()?;
        let (totals, rules) = (*self.operations(), *self.health_rules());
        let problems = self.recorder().operation_problems(&totals, &rules);
        (!problems.is_empty()).then(|| {
            let message = format!(
                "waits for other regions violate the health rules: {}",
                problems.join(", ")
            );
            let remedy = "check the links with `weft regions`, or relax the health thresholds";
            Finding::new(code::OPERATIONS_FAILING, Severity::Critical, message, remedy)
        })
    }

    pub(super) fn recorder(&self) -> MutexGuard<'_, Recorder> {
        self.recorder.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn annotations(&self) -> MutexGuard<'_, Vec<Weak<Annotate>>> {
        self.annotations.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records membership changes as they are published, and a sample at each interval.
    pub(super) async fn record(self: Arc<Self>) {
        let Some(shared) = &self.shared else { return };
        let mut next_sample = self.runtime().now();
        loop {
            let changed = shared.view_changed.notified();
            // Not `self.view()`, which would make the loop publish twenty views a second.
            let (view, now) = (shared.view.load_full(), self.runtime().now());
            self.recorder().observe_members(now, &view.members);
            if now >= next_sample {
                next_sample = now + SAMPLE_INTERVAL;
                let counters = counters(&view, &self.registry.stats());
                let staleness = self.horizon(None).age;
                self.recorder().sample(now, view.metrics.members_live, staleness, counters);
                let operations = *self.operations();
                self.recorder().sample_operations(operations);
                let passing = self.passing_refusals();
                self.recorder().sample_refusals(passing);
            }
            drop(view);
            // Either a new view or the deadline ends the wait.
            let _ = self.runtime().timeout_at(next_sample, changed).await;
        }
    }
}

impl std::fmt::Debug for Source {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Source").field("name", &self.name).finish_non_exhaustive()
    }
}

/// Returns `true` for the namespaces that Weft opens for its own use.
pub(super) fn is_internal(namespace: &str) -> bool {
    namespace.starts_with("weft.")
}

pub(super) fn counters(view: &View, caches: &[(String, CacheStats)]) -> Counters {
    let caches = caches.iter().filter(|(name, _)| !is_internal(name));
    let flushes = view.status.flushes;
    Counters {
        issued: view.metrics.records_issued,
        applied: view.metrics.records_applied,
        hits: caches.clone().map(|(_, stats)| stats.hits).sum(),
        misses: caches.map(|(_, stats)| stats.misses).sum(),
        flushes: flushes.gone_shards + flushes.gone_namespaces + flushes.gone + flushes.away,
        repairs: view.metrics.repair_times.total().0,
    }
}
