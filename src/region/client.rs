//! Requests from a peer to its region's gateways: replication lag, token arrival and link control.
//!
//! A [`RegionHorizon`] is maintained by a task that polls the gateways for as long as it is in use.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};
use weft_cache::{BootTime, Horizon};
use weft_proto::id::{InvalidName, Label, PeerId, PeerName};
use weft_proto::limits::LABEL_BYTES_MAX;

use super::freshness::{Claims, Freshness};
use super::progress::Inquiry;
use super::shared_state::{Known, LiveGateway, NAMESPACE};
use crate::cache::CacheBuilder;
use crate::mesh::Mesh;
use crate::replicated::ReplicatedError;
use crate::rpc::ask;
use crate::types::{Behind, ConsistencyToken};
use crate::view::MemberState;

/// The interval at which gateways are polled.
pub(super) const ASK_EVERY: Duration = Duration::from_millis(250);
/// How long one gateway may hold a request before the next is tried, in case it has stopped
/// importing.
const TRY_MAX: Duration = Duration::from_secs(10);
/// The number of members that are queried concurrently in the search for a gateway.
const SEARCHED_AT_ONCE: usize = 8;

/// A request from a peer to a gateway of its own region.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Asks<'a> {
    /// Requests the replication lag of a region. The response is a [`Freshness`], if the lag is
    /// known.
    Age(&'a str),
    /// Waits until the records covered by a remote region's token have been imported. The response
    /// is a token of this region.
    Arrival { token: &'a str, patience: Duration },
    /// Forwards a status query behind the records covered by a local token. The response is a
    /// [`Progress`](super::Progress).
    Progress { token: &'a str, inquiry: Inquiry },
    /// Requests a [full resynchronisation](Regions::resync) with a region.
    Resync(&'a str),
    /// Requests [`Regions::names`]. Gateways of `b31bfee` respond like any other peer, with `None`.
    Names,
}

/// Fuzz target: arbitrary bytes either fail to decode or yield a request that round-trips.
pub(crate) fn any_asks(bytes: &[u8]) {
    if let Ok(asks) = postcard::from_bytes::<Asks<'_>>(bytes) {
        let again = postcard::to_allocvec(&asks).expect("decoded request should encode");
        assert_eq!(postcard::from_bytes::<Asks<'_>>(&again), Ok(asks), "request should round-trip");
    }
}

/// A handle for querying and controlling this region's view of other regions.
///
/// Created by [`Mesh::regions`]. It works on any peer, by sending requests to the gateways of the
/// peer's own region.
///
/// # Examples
///
/// ```no_run
/// # async fn example(mesh: weft::Mesh) -> Result<(), Box<dyn std::error::Error>> {
/// # use std::time::Duration;
/// let regions = mesh.regions().await?;
/// let horizon = regions.horizon(["us", "ap"])?;
/// let users = mesh
///     .cache_builder::<String>("users")
///     .max_staleness_across(&horizon, Duration::from_secs(5))
///     .build()?;
/// println!("us and ap lag by at most {:?}", horizon.age());
/// # drop(users); Ok(()) }
/// ```
#[derive(Clone)]
pub struct Regions {
    pub(super) mesh: Mesh,
    known: Known,
    runtime: Handle,
}

/// The state of a remote region, as returned by [`Regions::list`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KnownRegion {
    /// The name of the remote region.
    pub region: String,
    /// The number of local gateways that are connected to it.
    pub gateways: usize,
    /// An upper bound on its replication lag, or `None` while that is unknown.
    pub age: Option<Duration>,
    /// The neighbouring region that relays its records, if there is no working direct link.
    pub via: Option<String>,
    /// Whether importing from it is [paused](Regions::pause).
    pub is_paused: bool,
}

/// A freshness watermark for a set of remote regions.
///
/// Every record published in those regions before the watermark has been applied at this peer, or
/// made up for by a flush. It bounds caches; to wait for replicated values, use [`Regions::wait`].
/// Created by [`Regions::horizon`]. A background task updates it every 250 ms for as long as this
/// value, a clone, or a cache that [uses it](crate::CacheBuilder::max_staleness_across) exists.
#[doc(alias = "watermark")]
#[derive(Clone)]
pub struct RegionHorizon {
    pub(crate) horizon: Arc<Horizon>,
    names: Vec<String>,
    mesh: Mesh,
}

impl Mesh {
    /// Returns a handle for querying and waiting on other regions.
    ///
    /// This region needs at least one [`Gateway`](crate::Gateway), on any peer. Must be called
    /// within a tokio runtime.
    ///
    /// # Errors
    /// Returns [`ReplicatedError`] if this peer cannot open the replicated namespace in which
    /// gateways share their state.
    pub async fn regions(&self) -> Result<Regions, ReplicatedError> {
        Ok(Regions::new(self, Known::open(self).await?))
    }

    /// Asks one gateway of this region for the [names of the other regions](Regions::names).
    ///
    /// Unlike [`regions`](Self::regions), this does not make the peer a replica of the gateways'
    /// shared state, so it suits an occasional check on many peers. Returns `None` if no gateway
    /// responds.
    pub async fn region_names(&self) -> Option<BTreeSet<String>> {
        let live = self.members().into_iter().filter(|one| one.state == MemberState::Alive);
        let peers: Vec<_> =
            live.filter_map(|one| Some(PeerName::new(&one.name).ok()?.id())).collect();
        let answers = stream::iter(peers).map(|peer| ask_peer(self, peer, &Asks::Names));
        answers.buffer_unordered(SEARCHED_AT_ONCE).filter_map(std::future::ready).next().await
    }
}

/// Sends a request to a peer. Returns `None` if it is not a gateway or has no result.
async fn ask_peer<A: for<'a> Deserialize<'a>>(
    mesh: &Mesh,
    to: PeerId,
    asks: &Asks<'_>,
) -> Option<A> {
    let question = postcard::to_allocvec(asks).ok()?;
    postcard::from_bytes(&ask(mesh.parts().0.token_requests(), to, NAMESPACE, question).await?)
        .ok()?
}

impl Regions {
    pub(super) fn new(mesh: &Mesh, known: Known) -> Self {
        Self { mesh: mesh.clone(), known, runtime: Handle::current() }
    }

    /// Returns a freshness watermark that follows whichever of `regions` is furthest behind.
    ///
    /// The watermark covers only namespaces that the gateways carry.
    ///
    /// # Errors
    /// Returns [`InvalidName`] if a region name is empty or otherwise invalid.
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
        let names = regions.iter().map(ToString::to_string).collect();
        let follows = self.clone().follow(regions, Arc::downgrade(&horizon));
        self.runtime.spawn(follows);
        Ok(RegionHorizon { horizon, names, mesh: self.mesh.clone() })
    }

    /// Waits until the writes covered by another region's consistency token have arrived here.
    ///
    /// Returns a token for this region, which gives read-your-writes consistency when passed to
    /// [`get_at_least`](crate::Cache::get_at_least) on any of its peers. A token from this region,
    /// or one without a region, is returned unchanged. The two regions need a direct link.
    ///
    /// # Errors
    /// Returns [`Behind`] if the writes do not arrive within `timeout`, which includes the case
    /// that no local gateway is connected to the token's region.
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

    /// Returns the names of the regions that are linked to this one, or were reachable from it
    /// within the last 24 hours.
    #[must_use]
    pub fn names(&self) -> BTreeSet<String> {
        let gateways = self.known.gateways(&self.mesh, "").into_iter();
        let linked = gateways.flat_map(|one| one.links.connected.into_iter().chain(one.links.cut));
        linked.chain(self.known.routes(&self.mesh).into_keys()).collect()
    }

    /// Returns the namespaces that at least one live gateway of this region forwards.
    #[must_use]
    pub fn carried(&self) -> BTreeSet<String> {
        let gateways = self.known.gateways(&self.mesh, "").into_iter();
        gateways.flat_map(|gateway| gateway.links.carried).collect()
    }

    /// Queries the gateways and returns the state of each [remote region](Self::names).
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

    /// Pauses importing from `region` if `paused` is true, and resumes it otherwise.
    ///
    /// The setting applies to this whole region, includes records relayed by `region`, and survives
    /// gateway restarts. Importing resumes where it stopped. If records have left the remote log by
    /// then, the carried namespaces are flushed, as after a long link outage.
    ///
    /// # Errors
    /// Returns [`ReplicatedError`] if the setting cannot be written to the gateways' shared state.
    pub async fn pause(&self, region: &str, pauses: bool) -> Result<(), ReplicatedError> {
        self.known.pause(region, pauses).await
    }

    /// Forces a full resynchronisation with `region`.
    ///
    /// This flushes all carried namespaces in this region and starts anti-entropy for replicated
    /// values in the background. Use it if you suspect an inconsistency. Gateways repair the gaps
    /// they detect without it.
    ///
    /// # Errors
    /// Returns [`Behind`] if no gateway imports from `region` within `timeout`.
    pub async fn resync(&self, region: &str, patience: Duration) -> Result<(), Behind> {
        self.insist::<bool>(region, &Asks::Resync(region), patience).await.map(drop)
    }

    /// Returns the name of this peer's region.
    pub(super) fn own(&self) -> &str {
        self.mesh.parts().0.token_requests().region().unwrap_or_default()
    }

    pub(super) fn gateways(&self) -> impl Iterator<Item = PeerId> + use<> {
        self.known.gateways(&self.mesh, "").into_iter().map(|gateway| gateway.peer)
    }

    /// Repeats a request until a gateway responds, because a failover may be in progress.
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

    /// Sends a request to one gateway.
    pub(super) async fn ask_one<A: for<'a> Deserialize<'a>>(
        &self,
        to: PeerId,
        asks: &Asks<'_>,
    ) -> Option<A> {
        ask_peer(&self.mesh, to, asks).await
    }

    /// Tries the gateways in election order for `region`, and returns the first response.
    async fn ask<A: for<'a> Deserialize<'a>>(&self, region: &str, asks: &Asks<'_>) -> Option<A> {
        for gateway in self.known.gateways(&self.mesh, region) {
            if let Some(answer) = self.ask_one(gateway.peer, asks).await {
                return Some(answer);
            }
        }
        None
    }

    /// Queries all gateways, and returns the lowest lag reported for `region`.
    pub(super) async fn freshness(&self, region: &str) -> Option<Freshness> {
        let asks = Asks::Age(region);
        let gateways = self.known.gateways(&self.mesh, region).into_iter();
        let answers = gateways.map(|gateway| self.ask_one::<Freshness>(gateway.peer, &asks));
        join_all(answers).await.into_iter().flatten().min_by_key(Freshness::age)
    }

    /// Returns the lag of `region` as of the start of this call, once this peer has applied the
    /// records that it depends on.
    async fn age_of(&self, region: &str) -> Option<Duration> {
        let known = self.freshness(region).await?;
        known.reach(self.mesh.parts().0).await.map(|_| known.age())
    }

    /// Advances `horizon` until it is dropped or the mesh stops.
    async fn follow(self, regions: Vec<Label>, horizon: Weak<Horizon>) {
        let (registry, _) = self.mesh.parts();
        let mut claims = Claims::default();
        while self.mesh.is_running()
            && let Some(horizon) = horizon.upgrade()
        {
            let asked = registry.time().now();
            let ages = join_all(regions.iter().map(|region| self.age_of(region.as_str()))).await;
            // Use the greatest lag, and only if the lag of every region is known.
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
    /// Sets a staleness bound that also covers writes made in other regions.
    ///
    /// This extends [`max_staleness`](Self::max_staleness). A read is a miss unless the value was
    /// loaded less than `max` ago, or every record published more than `max` ago, both here and in
    /// `regions`, is known to be applied.
    pub fn max_staleness_across(self, regions: &RegionHorizon, max: Duration) -> Self {
        self.bounded_by(Arc::clone(&regions.horizon), regions.names.clone(), max)
    }
}

impl RegionHorizon {
    /// Returns the replication lag: every record published in the tracked regions at least this
    /// long ago has been applied at this peer.
    ///
    /// The lag grows while a link is down. Returns `None` until it is known for every tracked
    /// region, for example if one has never been connected or has sent nothing yet.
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
