//! Election and failover of the gateway that imports from each remote region.
//!
//! Gateways advertise their links in a replicated namespace. The elected gateway requests records
//! from the previous importer's cursor onwards. The others stay connected as standbys.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::{Instant, timeout};
use weft_proto::id::Label;

use super::connection::Connection;
use super::{Inner, Session};
use crate::log;
use crate::region::frame::{Frame, Frames};
use crate::region::freshness::{before, with_margin};
use crate::region::import::Neighbour;
use crate::region::routes::{PATHS_MAX, Path, through};
use crate::region::shared_state::{Links, STANDS};

/// How long a route change must persist before the import is restarted to follow it.
const SETTLES: Duration = Duration::from_secs(1);
/// The interval at which unchanged paths are advertised again.
const TOLD_FOR: Duration = Duration::from_secs(10);
/// How long an unreachable region that had an indirect route is still listed and waited for.
const MISSED_FOR: Duration = Duration::from_secs(24 * 60 * 60);
/// The interval at which the election is re-evaluated.
const LOOK_EVERY: Duration = Duration::from_millis(200);

impl Inner {
    /// Advertises this gateway's links, and starts or stops imports as the election result and the
    /// routes change.
    pub(super) async fn see_to_imports(self: Arc<Self>) {
        let known = &self.importer.known;
        let mut told: Option<(String, Links)> = None;
        let mut told_at = Instant::now();
        let mut unlike = Vec::new();
        // When the set of regions that each neighbour should relay began to differ from the running
        // import.
        let mut changes = BTreeMap::<Label, Instant>::new();
        let mut reached = Reached::default();
        loop {
            if !self.mesh.is_running() {
                self.sessions().values().for_each(|session| session.task.abort());
                return;
            }
            let connected: BTreeSet<Label> =
                self.sessions().values().map(|session| session.region.clone()).collect();
            let links = self.links(&connected, &reached);
            let says = (self.mesh.status().name, links);
            if told.as_ref() != Some(&says) || told_at.elapsed() > STANDS / 3 {
                // This peer was renamed, and another peer may now have the old name.
                if let Some((name, _)) = told.filter(|(name, _)| *name != says.0) {
                    let _ = known.forget(&name).await;
                }
                let set = known.set_links(&says.0, &says.1).await;
                (told, told_at) = (set.is_ok().then_some(says), Instant::now());
            }
            self.mesh.refresh_older(LOOK_EVERY / 2).await;
            let now_unlike = self.unlike(&known.gateways(&self.mesh, ""));
            if !now_unlike.is_empty() && unlike != now_unlike {
                let gateways = now_unlike.join(" ");
                log::warn!(
                    gateways,
                    "other gateways in this region carry different namespaces; configure the same \
                     namespaces on all gateways"
                );
            }
            unlike = now_unlike;
            let routes = known.routes(&self.mesh);
            reached.note(routes.keys());
            for region in connected {
                let others = through(&routes, region.as_str());
                let others = others.into_iter().filter(|name| !known.is_paused(name));
                let others = others.filter_map(|name| Label::new(name).ok());
                let from = Neighbour { region: region.clone(), others: others.collect() };
                let is_ours = self.is_first(&region) && !known.is_paused(region.as_str());
                if !is_ours {
                    self.follow_importer(&region);
                }
                let mut sessions = self.sessions();
                let mut with = sessions.values_mut().filter(|session| session.region == region);
                let importing = with.find(|session| session.imports);
                let is_same =
                    importing.as_ref().is_none_or(|one| one.connection.from.get() == Some(&from));
                if is_same {
                    changes.remove(&region);
                } else if changes.entry(region.clone()).or_insert_with(Instant::now).elapsed()
                    > SETTLES
                {
                    changes.remove(&region);
                    log::info!(%region, "routes to other regions changed; restarting the import");
                    importing.iter().for_each(|session| session.task.abort());
                    continue;
                }
                let importing = importing.is_some();
                if is_ours && !importing {
                    // Prefer the oldest connection: a recently started gateway knows less of its
                    // region's history.
                    let with = |session: &Session| session.region == region;
                    let is_fresh = |session: &Session| !session.connection.is_spent.load(Relaxed);
                    let mut all = sessions.iter_mut();
                    let Some((&number, session)) = all.find(|(_, one)| with(one) && is_fresh(one))
                    else {
                        // Every connection has already been used for an import, so reconnect.
                        drop(all);
                        let spent = sessions.values().filter(|one| with(one));
                        spent.for_each(|session| session.task.abort());
                        continue;
                    };
                    session.imports = true;
                    let _ = session.connection.from.set(from.clone());
                    let (inner, connection) = (Arc::clone(&self), Arc::clone(&session.connection));
                    drop(sessions);
                    tokio::spawn(async move { inner.begin_import(number, from, connection).await });
                } else if !is_ours && importing {
                    let of = region.clone();
                    log::info!(region = %of, "stopped importing: paused, or another gateway took over");
                    // Keep the connection open, because the remote gateway may import over it.
                    for session in
                        sessions.values_mut().filter(|one| one.region == region && one.imports)
                    {
                        session.imports = false;
                        session.connection.is_spent.store(true, Relaxed);
                        let connection = Arc::clone(&session.connection);
                        tokio::spawn(async move {
                            connection.send(&Frames::one(&Frame::Enough)?).await
                        });
                    }
                }
            }
            let _ = timeout(LOOK_EVERY, self.changed.notified()).await;
        }
    }

    /// Returns the links that this gateway advertises.
    fn links(&self, connected: &BTreeSet<Label>, reached: &Reached) -> Links {
        let connected = connected.iter().map(|region| region.as_str().to_owned()).collect();
        let linked: BTreeSet<String> = self.keys.keys().chain(reached.0.keys()).cloned().collect();
        let cut = &linked - &connected;
        Links { connected, cut, carried: self.carried.names.clone() }
    }

    async fn begin_import(&self, number: u64, from: Neighbour, connection: Arc<Connection>) {
        let begun: io::Result<()> = async {
            let mut position = self.importer.position(&from).await;
            if position.is_none() {
                position = self.position_before(&from).await;
            }
            let (region, is_new) = (from.region.clone(), position.is_none());
            connection.is_new.store(is_new, Relaxed);
            if !is_new {
                self.importer.resume(&connection.gaps);
            }
            let through = from.others.clone();
            log::info!(%region, ?through, is_new, "started importing");
            let others = from.others.iter().map(Label::as_str).collect();
            // Another gateway may have taken over while this one waited for a cursor.
            if !self.sessions().get(&number).is_some_and(|session| session.imports) {
                return Ok(());
            }
            let frames = Frames::one(&Frame::Want { after: position.as_deref(), others })?;
            connection.send(&frames).await
        }
        .await;
        if begun.is_err()
            && let Some(session) = self.sessions().get(&number)
        {
            session.task.abort();
        }
    }

    /// Returns a cursor from which to replay a neighbour's records after a route change.
    ///
    /// It is the neighbour's cursor at the oldest watermark of the regions that it now relays, so
    /// that everything it has relayed since then is read again.
    async fn position_before(&self, from: &Neighbour) -> Option<String> {
        let (now, regions) = (self.importer.registry.time().now(), self.regions());
        let mut since = now;
        for other in &from.others {
            let known = regions.freshness(other.as_str()).await?;
            self.importer.take_over(&known.reach(&self.importer.registry).await?);
            since = before(now, with_margin(known.age())).min(since);
        }
        if from.others.is_empty() {
            return None;
        }
        let position = self.positions().get(&from.region)?.before(since)?.clone();
        self.importer.go_on_from(position).await
    }

    /// Records the current importer's checkpoint, in case this gateway takes over just as a route
    /// changes.
    fn follow_importer(&self, region: &Label) {
        if let Some(position) = self.importer.noted(region, &BTreeSet::new()) {
            let now = self.importer.registry.time().now();
            self.positions().entry(region.clone()).or_default().note_of_other(now, position);
        }
    }

    /// Returns `true` if this gateway ranks first among the live gateways connected to `region`.
    fn is_first(&self, region: &Label) -> bool {
        let gateways = self.importer.known.gateways(&self.mesh, region.as_str());
        gateways.first().is_some_and(|gateway| gateway.is_self)
    }
}

/// The time at which each region last had a route.
#[derive(Default)]
struct Reached(BTreeMap<String, Instant>);

impl Reached {
    fn note<'a>(&mut self, regions: impl Iterator<Item = &'a String>) {
        self.0.retain(|_, at| at.elapsed() < MISSED_FOR);
        for region in regions.filter(|region| Label::new(region).is_ok()) {
            if self.0.len() < PATHS_MAX || self.0.contains_key(region) {
                self.0.insert(region.clone(), Instant::now());
            }
        }
    }
}

/// Advertises this region's routes to one neighbour.
pub(super) struct Ways {
    to: Label,
    told: Option<(Instant, Vec<Path>)>,
}

impl Ways {
    pub(super) const fn to(region: Label) -> Self {
        Self { to: region, told: None }
    }

    /// Appends a [`Frame::Paths`] if the routes have changed or a refresh is due. Paths through the
    /// neighbour itself are left out.
    pub(super) fn tell(&mut self, inner: &Inner, frames: &mut Frames) -> io::Result<()> {
        let passes = |path: &Path| path.iter().any(|region| region == self.to.as_str());
        let routes = inner.importer.known.routes(&inner.mesh).into_values();
        let ways: Vec<Path> = routes.filter(|path| !passes(path)).take(PATHS_MAX).collect();
        // Refresh periodically, because another local gateway may have advertised different paths
        // since.
        let is_known = |(at, told): &(Instant, _)| *told == ways && at.elapsed() < TOLD_FOR;
        if !self.told.as_ref().is_some_and(is_known) {
            let rows = ways.iter().map(|path| path.iter().map(String::as_str).collect());
            frames.put(&Frame::Paths(rows.collect()))?;
            self.told = Some((Instant::now(), ways));
        }
        Ok(())
    }
}
