//! What a peer can ask the gateways of its region: how old others are here, and whether something has arrived.
//!
//! In: questions of applications. Out: answers of the gateway that knows, and horizons that are kept up for as long as somebody looks.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};
use weft_cache::{BootTime, Horizon};
use weft_proto::id::{InvalidName, Label, PeerId};
use weft_proto::limits::LABEL_BYTES_MAX;

use super::freshness::{Claims, Freshness};
use super::known::{Known, LiveGateway, NAMESPACE};
use super::progress::Inquiry;
use crate::coherence::{Behind, CacheBuilder, ConsistencyToken, ReplicatedError, ask};
use crate::mesh::Mesh;

/// How often gateways are asked.
pub(super) const ASK_EVERY: Duration = Duration::from_millis(250);
/// For how long a gateway may wait before the next one is asked: it may have stopped importing.
const TRY_MAX: Duration = Duration::from_secs(10);

/// What a peer asks a gateway.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Asks<'a> {
    /// How old may be what came from this region? Answered with a [`Freshness`], if that is known.
    Age(&'a str),
    /// Tell me when all that this token is about has come from its region. Answered with a token of this one.
    Arrival { token: &'a str, patience: Duration },
    /// Send this after all that a token of ours is about. Answered with a [`Progress`](super::Progress).
    Progress { token: &'a str, inquiry: Inquiry },
    /// Take nothing for granted that came from this region.
    Resync(&'a str),
}

/// What any bytes may do as such a question: nothing, or they come back as they were read.
pub(crate) fn any_asks(bytes: &[u8]) {
    if let Ok(asks) = postcard::from_bytes::<Asks<'_>>(bytes) {
        let again = postcard::to_allocvec(&asks).expect("it fits into memory");
        assert_eq!(postcard::from_bytes::<Asks<'_>>(&again), Ok(asks), "its own bytes");
    }
}

/// What a peer knows of other regions, from the gateways of its own. Made by [`Mesh::regions`].
///
/// ```no_run
/// # async fn example(mesh: weft::Mesh) -> Result<(), Box<dyn std::error::Error>> {
/// # use std::time::Duration;
/// let regions = mesh.regions().await?;
/// let horizon = regions.horizon(["us", "ap"])?;
/// let users = mesh.cache_builder::<String>("users").max_staleness_across(&horizon, Duration::from_secs(5)).build()?;
/// println!("what came from there is at most {:?} old", horizon.age());
/// # drop(users); Ok(()) }
/// ```
#[derive(Clone)]
pub struct Regions {
    pub(super) mesh: Mesh,
    known: Known,
    runtime: Handle,
}

/// Another region, as this one sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KnownRegion {
    /// Its name.
    pub region: String,
    /// Gateways of this region that are connected with it.
    pub gateways: usize,
    /// How old what came from there may be; `None` while that is not known.
    pub age: Option<Duration>,
    /// The region by which its records come, where there is no link with it now.
    pub via: Option<String>,
    /// Whether this region takes in nothing from there: see [`Regions::pause`].
    pub is_paused: bool,
}

/// Up to which moment everything that was published in some other regions is applied here. It is kept up for as long as this exists, or a
/// cache that [depends on it](crate::CacheBuilder::max_staleness_across).
#[derive(Clone)]
pub struct RegionHorizon {
    pub(crate) horizon: Arc<Horizon>,
    mesh: Mesh,
}

impl Mesh {
    /// What can be known here of other regions. Needs [gateways](crate::Gateway) in this one, and to be called in a tokio runtime.
    ///
    /// # Errors
    /// [`ReplicatedError`]: this peer can't hold what gateways say.
    pub async fn regions(&self) -> Result<Regions, ReplicatedError> {
        Ok(Regions::new(self, Known::open(self).await?))
    }
}

impl Regions {
    pub(super) fn new(mesh: &Mesh, known: Known) -> Self {
        Self { mesh: mesh.clone(), known, runtime: Handle::current() }
    }

    /// How old what came from these regions may be, of the one that is furthest behind. Namespaces that no gateway carries don't count.
    ///
    /// # Errors
    /// [`InvalidName`] when no region can have that name.
    pub fn horizon(
        &self,
        regions: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<RegionHorizon, InvalidName> {
        let label = |region: String| {
            let max = LABEL_BYTES_MAX;
            match Label::new(&region) {
                Ok(label) if !label.as_str().is_empty() => Ok(label),
                _ => Err(InvalidName { what: "region", value: region, max }),
            }
        };
        let regions: Vec<Label> =
            regions.into_iter().map(Into::into).map(label).collect::<Result<_, _>>()?;
        let horizon = Arc::new(Horizon::unproven());
        let follows = self.clone().follow(regions, Arc::downgrade(&horizon));
        self.runtime.spawn(follows);
        Ok(RegionHorizon { horizon, mesh: self.mesh.clone() })
    }

    /// Waits until all that a token of another region is about has arrived in this one. Returns a token of this region, for
    /// [`get_at_least`](crate::Cache::get_at_least) at any of its peers.
    ///
    /// # Errors
    /// [`Behind`] when that takes longer than `patience`, or no gateway here is connected with that region.
    pub async fn arrived_here(
        &self,
        token: &ConsistencyToken,
        patience: Duration,
    ) -> Result<ConsistencyToken, Behind> {
        let (registry, _) = self.mesh.parts();
        let Some(region) = token.region() else { return Ok(token.clone()) };
        if registry.token_requests().region() == Some(region) {
            return Ok(token.clone());
        }
        let text = token.to_string();
        let asks = Asks::Arrival { token: &text, patience: patience.min(TRY_MAX) };
        self.insist::<String>(region, &asks, patience).await?.parse().map_err(|_| Behind)
    }

    /// The other regions that this one has links with, or has had a way to within the last day.
    #[must_use]
    pub fn names(&self) -> BTreeSet<String> {
        let gateways = self.known.gateways(&self.mesh, "").into_iter();
        let linked = gateways.flat_map(|one| one.links.connected.into_iter().chain(one.links.cut));
        linked.chain(self.known.routes(&self.mesh).into_keys()).collect()
    }

    /// The namespaces whose records cross: all that a gateway of this region carries.
    #[must_use]
    pub fn carried(&self) -> BTreeSet<String> {
        let gateways = self.known.gateways(&self.mesh, "").into_iter();
        gateways.flat_map(|gateway| gateway.links.carried).collect()
    }

    /// The [other regions](Self::names), and how each of them is, as the gateways say.
    pub async fn list(&self) -> Vec<KnownRegion> {
        let (gateways, routes) =
            (self.known.gateways(&self.mesh, ""), self.known.routes(&self.mesh));
        let known = self.names().into_iter().map(async |region| {
            let is_connected = |one: &&LiveGateway| one.links.connected.contains(&region);
            let via = routes.get(&region).filter(|path| path.len() > 1);
            KnownRegion {
                gateways: gateways.iter().filter(is_connected).count(),
                age: self.freshness(&region).await.map(|known| known.age()),
                via: via.map(|path| path[0].clone()),
                is_paused: self.known.is_paused(&region),
                region,
            }
        });
        join_all(known).await
    }

    /// Has this region take in nothing from another one, or go on with that. Then it goes on where it was, and nothing is lost; what has left
    /// the log of the other one by then is made up for, as after a cut of the link.
    ///
    /// # Errors
    /// [`ReplicatedError`]: the gateways can't be told.
    pub async fn pause(&self, region: &str, pauses: bool) -> Result<(), ReplicatedError> {
        self.known.pause(region, pauses).await
    }

    /// Takes nothing for granted that came from a region: all that is carried is dropped in this one, and values that the meshes hold are
    /// compared, in the background. For who doubts; what is known to be missing is made up for without it.
    ///
    /// # Errors
    /// [`Behind`] when no gateway imports from there within `patience`.
    pub async fn resync(&self, region: &str, patience: Duration) -> Result<(), Behind> {
        self.insist::<bool>(region, &Asks::Resync(region), patience).await.map(drop)
    }

    /// The name of this region.
    pub(super) fn own(&self) -> &str {
        self.mesh.parts().0.token_requests().region().unwrap_or_default()
    }

    pub(super) fn gateways(&self) -> impl Iterator<Item = PeerId> + use<> {
        self.known.gateways(&self.mesh, "").into_iter().map(|gateway| gateway.peer)
    }

    /// Asks until a gateway has answered: another one may be about to take over.
    async fn insist<A: for<'a> Deserialize<'a>>(
        &self,
        region: &str,
        asks: &Asks<'_>,
        patience: Duration,
    ) -> Result<A, Behind> {
        let answered = async {
            loop {
                if let Some(answer) = self.ask(region, asks).await {
                    return answer;
                }
                sleep(ASK_EVERY).await;
            }
        };
        timeout(patience, answered).await.map_err(|_| Behind)
    }

    /// What a gateway has to say, if anything.
    pub(super) async fn ask_one<A: for<'a> Deserialize<'a>>(
        &self,
        to: PeerId,
        asks: &Asks<'_>,
    ) -> Option<A> {
        let question = postcard::to_allocvec(asks).ok()?;
        postcard::from_bytes(&ask(self.mesh.parts().0, to, NAMESPACE, question).await?).ok()?
    }

    /// The first answer of a gateway.
    async fn ask<A: for<'a> Deserialize<'a>>(&self, region: &str, asks: &Asks<'_>) -> Option<A> {
        for gateway in self.known.gateways(&self.mesh, region) {
            if let Some(answer) = self.ask_one(gateway.peer, asks).await {
                return Some(answer);
            }
        }
        None
    }

    /// How old may be what has come from a region, by the gateway that knows best.
    pub(super) async fn freshness(&self, region: &str) -> Option<Freshness> {
        let asks = Asks::Age(region);
        let gateways = self.known.gateways(&self.mesh, region).into_iter();
        let answers = gateways.map(|gateway| self.ask_one::<Freshness>(gateway.peer, &asks));
        join_all(answers).await.into_iter().flatten().min_by_key(Freshness::age)
    }

    /// The same as of this call, once this peer has the records that it rests on.
    async fn age_of(&self, region: &str) -> Option<Duration> {
        let known = self.freshness(region).await?;
        known.reach(self.mesh.parts().0).await.map(|_| known.age())
    }

    async fn follow(self, regions: Vec<Label>, horizon: Weak<Horizon>) {
        let (registry, _) = self.mesh.parts();
        let mut claims = Claims::default();
        while self.mesh.is_running()
            && let Some(horizon) = horizon.upgrade()
        {
            let asked = registry.time().now();
            let ages = join_all(regions.iter().map(|region| self.age_of(region.as_str()))).await;
            // Of the one that is furthest behind, if all are known.
            let furthest = |most: Duration, age: Option<Duration>| Some(age?.max(most));
            if let Some(age) = ages.into_iter().try_fold(Duration::ZERO, furthest) {
                claims.hear((asked, registry.time().now()), age);
            }
            if let Some(moment) = claims.proven(registry.horizon().proven()) {
                horizon.advance(moment);
            }
            drop(horizon);
            sleep(ASK_EVERY).await;
        }
    }
}

impl<V: Clone + Send + Sync + 'static> CacheBuilder<V> {
    /// As [`max_staleness`](Self::max_staleness), and counts what is published in other regions too: a value is a miss unless it was
    /// loaded less than this ago, or everything that was published there and here before is known to be applied.
    pub fn max_staleness_across(self, regions: &RegionHorizon, max: Duration) -> Self {
        self.bounded_by(Arc::clone(&regions.horizon), max)
    }
}

impl RegionHorizon {
    /// Everything that was published there so long ago is applied here. `None` while that is not known of all of them: no gateway here is
    /// connected with one, or nothing has come from there yet. It grows while a link is cut.
    #[must_use]
    pub fn age(&self) -> Option<Duration> {
        let proven = self.horizon.proven();
        let now = self.mesh.parts().0.time().now();
        (proven > BootTime::NEVER).then(|| now.saturating_since(proven))
    }
}

impl fmt::Debug for RegionHorizon {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RegionHorizon").field("age", &self.age()).finish_non_exhaustive()
    }
}

impl fmt::Debug for Regions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Regions").field("mesh", &self.mesh.name()).finish_non_exhaustive()
    }
}
