//! One simulated application, which starts and stops its services as an agent does.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use weft::sim::regions::ElectionBug;
use weft::sim::{PeerAt, Sim};
use weft::{Cache, Gateway, Key, Mesh, Raw, Replicated};
use weft_broker::BrokerError;
use weft_broker::sink::{Accepts, Batch, Receipt, Sink, SinkInfo, SinkRunner};

pub(super) const REGIONS: [&str; 2] = ["eu", "us"];
/// The region whose permanent peers run the sink.
pub(super) const SINK_REGION: usize = 1;
/// The permanent peers of a region, which are its seeds. The first two are gateways.
pub(super) const SLOTS: usize = 3;
const GATEWAYS: usize = 2;
pub(super) const PAGES: &str = "pages";

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The sink's target.
#[derive(Clone, Default)]
pub(super) struct Cdn(pub(super) Arc<Mutex<CdnState>>);

#[derive(Default)]
pub(super) struct CdnState {
    pub(super) is_down: bool,
    /// The keys that await a purge, each with the number of gaps that had been reported before.
    pub(super) stale: BTreeMap<Vec<u8>, u64>,
}

impl Sink for Cdn {
    fn info(&self) -> SinkInfo {
        SinkInfo::new("cdn", Accepts::Keys)
    }

    async fn deliver(&mut self, batch: &Batch, _: &mut Receipt) -> Result<(), BrokerError> {
        let mut cdn = lock(&self.0);
        let (Batch::Keys(keys), false) = (batch, cdn.is_down) else {
            return Err(BrokerError::unavailable("the target is down"));
        };
        cdn.stale.retain(|key, _| !keys.contains(key));
        Ok(())
    }
}

/// A peer's place in the fleet. Slots from [`SLOTS`] on are visitors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    pub(super) region: usize,
    pub(super) slot: usize,
}

impl Place {
    pub(super) fn name(self) -> String {
        format!("{}-{}", REGIONS[self.region], self.slot)
    }

    fn addr(self, port: u16) -> String {
        format!("{}:{port}", self.name())
    }
}

/// What a process runs once it is ready.
pub(super) struct Services {
    pub(super) carts: Replicated<u64>,
    pub(super) gateway: Option<Gateway>,
    pub(super) sink: Option<SinkRunner>,
}

pub(super) struct Process {
    pub(super) peer: PeerAt,
    pub(super) mesh: Mesh,
    pub(super) pages: Cache<u64>,
    services: Arc<OnceLock<Services>>,
    snapshot: PathBuf,
}

impl Process {
    pub(super) fn start(
        sim: &mut Sim,
        place: Place,
        snapshot: PathBuf,
        cdn: Cdn,
        bug: Option<ElectionBug>,
    ) -> Self {
        let seeds = (0..SLOTS).map(|slot| Place { slot, ..place }.addr(7_946));
        let builder = Mesh::builder("shop").region(REGIONS[place.region]).separate_regions();
        let peer = sim.start_mesh(builder.name(place.name()).seeds(seeds));
        let (mesh, services) = (sim.mesh(peer), Arc::<OnceLock<_>>::default());
        // An expiry would hide a lost invalidation from the checker.
        let pages = mesh.cache_builder(PAGES).time_to_live(std::time::Duration::MAX);
        let pages = pages.build().expect("a valid namespace");
        let (own, path, slot) = (mesh.clone(), snapshot.clone(), Arc::clone(&services));
        mesh.runtime().spawn(async move {
            // A process that fails to start is reported as never becoming ready.
            if let Ok(services) = start_services(&own, place, path, (cdn, bug)).await {
                slot.get_or_init(|| services);
            }
        });
        Self { peer, mesh, pages, services, snapshot }
    }

    /// Returns `None` until the process is ready.
    pub(super) fn services(&self) -> Option<&Services> {
        self.services.get()
    }

    /// Starts a graceful shutdown, which saves the replica if the process has one.
    pub(super) fn stop(&self) {
        let (mesh, services) = (self.mesh.clone(), Arc::clone(&self.services));
        let snapshot = self.snapshot.clone();
        self.mesh.runtime().spawn(async move {
            if let Some(Services { carts, sink, .. }) = services.get() {
                if let Some(sink) = sink {
                    sink.stop().await;
                }
                let saved = carts.snapshot().await.expect("the peer is running");
                saved.write_to(snapshot).expect("cannot write to the temporary directory");
            }
            mesh.leave().await;
        });
    }
}

async fn start_services(
    mesh: &Mesh,
    place: Place,
    snapshot: PathBuf,
    (cdn, bug): (Cdn, Option<ElectionBug>),
) -> anyhow::Result<Services> {
    mesh.ready().await;
    let mut gateway = None;
    if place.slot < GATEWAYS {
        let (other, port) = (1 - place.region, 7_947);
        let builder = Gateway::builder(mesh).carry([PAGES, "carts"]).with_bug(bug);
        let builder = builder.link(REGIONS[other], Key::from_bytes([7; 32]));
        let builder = builder.listen(([0, 0, 0, 0], port).into());
        // One region dials, and its connections carry both directions.
        let remotes = (0..GATEWAYS * other).map(|slot| Place { region: other, slot }.addr(port));
        let builder = remotes.fold(builder, |builder, addr| builder.dial(REGIONS[other], addr));
        gateway = Some(builder.start().await?);
    }
    let carts = mesh.replicated("carts", Raw).restore(snapshot).open().await?;
    let mut sink = None;
    if place.region == SINK_REGION && place.slot < SLOTS {
        sink = Some(SinkRunner::builder("cdn", PAGES, cdn).start(mesh).await?);
    }
    Ok(Services { carts, gateway, sink })
}
