//! Election and failover of the gateway that imports from each remote region.
//!
//! Gateways advertise their links in a replicated namespace. The elected gateway requests records
//! from the previous importer's cursor onwards. The others stay connected as standbys.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use weft_proto::id::Label;

use super::connection::Connection;
use super::{Inner, Session};
use crate::bugs::Bug;
use crate::log;
use crate::region::frame::{Frame, Frames};
use crate::region::freshness::{time_before, with_margin};
use crate::region::import::Neighbour;
use crate::region::routes::{PATHS_MAX, Path, relayed_by};
use crate::region::shared_state::{LINKS_TTL, Links};
use crate::view::{Member, MemberState};

/// How long a route change must persist before the import is restarted to follow it.
const ROUTE_SETTLE_TIME: Duration = Duration::from_secs(1);
/// The interval at which unchanged paths are advertised again.
const ADVERTISE_INTERVAL: Duration = Duration::from_secs(10);
/// How long an unreachable region that had an indirect route is still listed and waited for.
const UNREACHABLE_RETENTION: Duration = Duration::from_secs(24 * 60 * 60);
/// The interval at which the election is re-evaluated.
const ELECTION_INTERVAL: Duration = Duration::from_millis(200);
/// How long a gateway waits for the links of others before a region's first import. Two that
/// connect together would otherwise both flush, and overwrite each other's checkpoints.
const FIRST_IMPORT_DELAY: Duration = Duration::from_millis(50);

impl Inner {
    /// Warns of gateways that carry other namespaces, once for each change in that list.
    fn warn_if_mismatched(&self, last: &mut Vec<String>) {
        let mismatched = self.mismatched_gateways(&self.importer.shared.gateways(&self.mesh, ""));
        if !mismatched.is_empty() && *last != mismatched {
            let gateways = mismatched.join(" ");
            log::warn!(
                gateways,
                "other gateways in this region carry different namespaces; configure the same \
                     namespaces on all gateways"
            );
        }
        *last = mismatched;
    }

    /// Advertises this gateway's links, and starts or stops imports as the election result and the
    /// routes change.
    pub(super) async fn run_election(self: Arc<Self>) {
        let (shared, runtime) = (&self.importer.shared, &self.runtime);
        let mut published: Option<(String, Links)> = None;
        let mut published_at = runtime.now();
        let mut last_mismatched = Vec::new();
        // When the set of regions that each neighbour should relay began to differ from the running
        // import.
        let mut route_changed_at = BTreeMap::<Label, Instant>::new();
        let mut reachable = LastReachable::default();
        loop {
            if !self.mesh.is_running() {
                self.sessions().values().for_each(|session| session.task.abort());
                return;
            }
            let connected: BTreeSet<Label> =
                self.sessions().values().map(|session| session.region.clone()).collect();
            let links = self.own_links(&connected, &reachable);
            let current = (self.mesh.status().name, links);
            if published.as_ref() != Some(&current) || runtime.since(published_at) > LINKS_TTL / 3 {
                // This peer was renamed, and another peer may now have the old name.
                if let Some((name, _)) = published.filter(|(name, _)| *name != current.0) {
                    let _ = shared.remove_links(&name).await;
                }
                let set = shared.set_links(&current.0, &current.1).await;
                (published, published_at) = (set.is_ok().then_some(current), runtime.now());
                if connected.iter().any(|region| shared.checkpoint(region).is_empty()) {
                    runtime.sleep(FIRST_IMPORT_DELAY).await;
                }
            }
            self.mesh.refresh_older(ELECTION_INTERVAL / 2).await;
            self.warn_if_mismatched(&mut last_mismatched);
            let routes = shared.routes(&self.mesh);
            reachable.update(routes.keys(), runtime.now());
            for region in connected {
                let relayed = relayed_by(&routes, region.as_str());
                let relayed = relayed.into_iter().filter(|name| !shared.is_paused(name));
                let relayed = relayed.filter_map(|name| Label::new(name).ok());
                let from = Neighbour { region: region.clone(), relayed: relayed.collect() };
                let should_import = self.is_elected(&region) && !shared.is_paused(region.as_str());
                if !should_import {
                    self.track_importer(&region);
                }
                let mut sessions = self.sessions();
                let mut of_region =
                    sessions.values_mut().filter(|session| session.region == region);
                let importing = of_region.find(|session| session.imports);
                let is_unchanged = importing
                    .as_ref()
                    .is_none_or(|session| session.connection.import_source.get() == Some(&from));
                if is_unchanged {
                    route_changed_at.remove(&region);
                } else if runtime
                    .since(*route_changed_at.entry(region.clone()).or_insert_with(|| runtime.now()))
                    > ROUTE_SETTLE_TIME
                {
                    route_changed_at.remove(&region);
                    log::info!(%region, "routes to other regions changed; restarting the import");
                    importing.iter().for_each(|session| session.task.abort());
                    continue;
                }
                let importing = importing.is_some();
                if should_import && !importing {
                    // Prefer the oldest connection: a recently started gateway knows less of its
                    // region's history.
                    let in_region = |session: &Session| session.region == region;
                    let is_unused =
                        |session: &Session| !session.connection.is_import_stopped.load(Relaxed);
                    let mut all = sessions.iter_mut();
                    let Some((&id, session)) =
                        all.find(|(_, session)| in_region(session) && is_unused(session))
                    else {
                        // Every connection has already been used for an import, so reconnect.
                        drop(all);
                        let used = sessions.values().filter(|session| in_region(session));
                        used.for_each(|session| session.task.abort());
                        continue;
                    };
                    session.imports = true;
                    let _ = session.connection.import_source.set(from.clone());
                    let (inner, connection) = (Arc::clone(&self), Arc::clone(&session.connection));
                    drop(sessions);
                    runtime.spawn(async move { inner.start_import(id, from, connection).await });
                } else if !should_import && importing {
                    let remote = region.clone();
                    log::info!(region = %remote, "stopped importing: paused, or another gateway took over");
                    // Keep the connection open, because the remote gateway may import over it.
                    for session in sessions
                        .values_mut()
                        .filter(|session| session.region == region && session.imports)
                    {
                        session.imports = false;
                        session.connection.is_import_stopped.store(true, Relaxed);
                        let connection = Arc::clone(&session.connection);
                        runtime.spawn(async move {
                            connection.send(&Frames::single(&Frame::Unsubscribe)?).await
                        });
                    }
                }
            }
            let _ = runtime.timeout(ELECTION_INTERVAL, self.sessions_changed.notified()).await;
        }
    }

    /// Returns the links that this gateway advertises.
    fn own_links(&self, connected: &BTreeSet<Label>, reachable: &LastReachable) -> Links {
        let connected = connected.iter().map(|region| region.as_str().to_owned()).collect();
        let linked: BTreeSet<String> =
            self.keys.keys().chain(reachable.0.keys()).cloned().collect();
        let disconnected = &linked - &connected;
        Links { connected, disconnected, carried: self.carried.names.clone() }
    }

    async fn start_import(&self, id: u64, from: Neighbour, connection: Arc<Connection>) {
        let result: io::Result<()> = async {
            let mut cursor = self.importer.resume_cursor(&from).await;
            if cursor.is_none() {
                cursor = self.cursor_for_new_route(&from).await;
            }
            let (region, is_new) = (from.region.clone(), cursor.is_none());
            connection.is_initial_import.store(is_new, Relaxed);
            connection.is_replaying.store(!is_new, Relaxed);
            if !is_new {
                self.importer.resume(&connection.gaps);
            }
            let through = from.relayed.clone();
            log::info!(%region, ?through, is_new, "started importing");
            let relayed = from.relayed.iter().map(Label::as_str).collect();
            // Another gateway may have taken over while this one waited for a cursor.
            if !self.sessions().get(&id).is_some_and(|session| session.imports) {
                return Ok(());
            }
            let frames = Frames::single(&Frame::Subscribe { after: cursor.as_deref(), relayed })?;
            connection.send(&frames).await
        }
        .await;
        if result.is_err()
            && let Some(session) = self.sessions().get(&id)
        {
            session.task.abort();
        }
    }

    /// Returns a cursor from which to replay a neighbour's records after a route change.
    ///
    /// It is the neighbour's cursor at the oldest watermark of the regions that it now relays, so
    /// that everything it has relayed since then is read again.
    async fn cursor_for_new_route(&self, from: &Neighbour) -> Option<String> {
        let (now, regions) = (self.importer.registry.time().now(), self.regions());
        let mut since = now;
        for other in &from.relayed {
            let freshness = regions.freshness(other.as_str()).await?;
            self.importer.take_over(&freshness.wait_for_records(&self.importer.registry).await?);
            since = time_before(now, with_margin(freshness.age())).min(since);
        }
        if from.relayed.is_empty() {
            return None;
        }
        let checkpoint = self.histories().get(&from.region)?.before(since)?.clone();
        self.importer.await_checkpoint(checkpoint).await
    }

    /// Records the current importer's checkpoint, in case this gateway takes over just as a route
    /// changes.
    fn track_importer(&self, region: &Label) {
        if let Some(checkpoint) = self.importer.saved_checkpoint(region, &BTreeSet::new()) {
            let now = self.importer.registry.time().now();
            self.histories().entry(region.clone()).or_default().record_other(now, checkpoint);
        }
    }

    /// Returns `true` if this gateway ranks first among the live gateways connected to `region`.
    fn is_elected(&self, region: &Label) -> bool {
        let gateways = self.importer.shared.gateways(&self.mesh, region.as_str());
        let (bugs, is_down) = (self.importer.bugs, |it: &Member| it.state == MemberState::Down);
        let waits = Bug::WaitsForDown.is(bugs) && self.mesh.members().iter().any(is_down);
        gateways.first().is_some_and(|gateway| gateway.is_self) && !waits || Bug::ElectsAll.is(bugs)
    }
}

/// The time at which each region last had a route.
#[derive(Default)]
struct LastReachable(BTreeMap<String, Instant>);

impl LastReachable {
    fn update<'a>(&mut self, regions: impl Iterator<Item = &'a String>, now: Instant) {
        self.0.retain(|_, at| now < *at + UNREACHABLE_RETENTION);
        for region in regions.filter(|region| Label::new(region).is_ok()) {
            if self.0.len() < PATHS_MAX || self.0.contains_key(region) {
                self.0.insert(region.clone(), now);
            }
        }
    }
}

/// Advertises this region's routes to one neighbour.
pub(super) struct PathAdvertiser {
    neighbour: Label,
    last_sent: Option<(Instant, Vec<Path>)>,
}

impl PathAdvertiser {
    pub(super) const fn new(region: Label) -> Self {
        Self { neighbour: region, last_sent: None }
    }

    /// Appends a [`Frame::Paths`] if the routes have changed or a refresh is due. Paths through the
    /// neighbour itself are left out.
    pub(super) fn advertise(&mut self, inner: &Inner, frames: &mut Frames) -> io::Result<()> {
        let visits_neighbour =
            |path: &Path| path.iter().any(|region| region == self.neighbour.as_str());
        let routes = inner.importer.shared.routes(&inner.mesh).into_values();
        let paths: Vec<Path> =
            routes.filter(|path| !visits_neighbour(path)).take(PATHS_MAX).collect();
        // Refresh periodically, because another local gateway may have advertised different paths
        // since.
        let is_current = |(at, sent): &(Instant, _)| {
            *sent == paths && inner.runtime.since(*at) < ADVERTISE_INTERVAL
        };
        if !self.last_sent.as_ref().is_some_and(is_current) {
            let rows = paths.iter().map(|path| path.iter().map(String::as_str).collect());
            frames.push(&Frame::Paths(rows.collect()))?;
            self.last_sent = Some((inner.runtime.now(), paths));
        }
        Ok(())
    }
}
