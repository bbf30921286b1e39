//! Requests from a peer to its region's gateways: replication lag, token arrival and link control.
//!
//! A [`RegionHorizon`] is maintained by a task that polls the gateways for as long as it is in use.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::{join, join_all};
use futures_util::{StreamExt as _, stream};
use serde::{Deserialize, Serialize};
use weft_cache::{BootTime, Horizon};
use weft_proto::id::{InvalidName, Label, PeerId, PeerName};
use weft_proto::limits::LABEL_BYTES_MAX;

use super::freshness::{Freshness, PendingWatermarks};
use super::progress::StatusQuery;
use super::shared_state::{LiveGateway, NAMESPACE, SharedState};
use crate::bugs::{Bug, Bugs};
use crate::cache::CacheBuilder;
use crate::mesh::Mesh;
use crate::region_traffic::RegionTraffic;
use crate::replicated::ReplicatedError;
use crate::rpc::call;
use crate::runtime::Runtime;
use crate::types::{Behind, ConsistencyToken};
use crate::view::MemberState;

/// The interval at which gateways are polled.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long one gateway may hold a request before the next is tried, in case it has stopped
/// importing.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of members that are queried concurrently in the search for a gateway.
const SEARCH_CONCURRENCY: usize = 8;

/// A request from a peer to a gateway of its own region.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum GatewayRequest<'a> {
    /// Requests the replication lag of a region. The response is a [`Freshness`], if the lag is
    /// known.
    Age(&'a str),
    /// Waits until the records covered by a remote region's token have been imported. The response
    /// is a token of this region.
    Arrival { token: &'a str, time_limit: Duration },
    /// Forwards a status query behind the records covered by a local token. The response is a
    /// [`Progress`](super::Progress).
    Progress { token: &'a str, query: StatusQuery },
    /// Requests a [full resynchronisation](Regions::resync) with a region.
    Resync(&'a str),
    /// Requests [`Regions::names`].
    Names,
    /// Requests the gateway's [`RegionTraffic`] with a linked region.
    Traffic(&'a str),
}

/// Fuzz target: arbitrary bytes either fail to decode or yield a request that round-trips.
pub(crate) fn fuzz_gateway_request(bytes: &[u8]) {
    if let Ok(request) = postcard::from_bytes::<GatewayRequest<'_>>(bytes) {
        let encoded = postcard::to_vec(&request).expect("decoded request should encode");
        assert_eq!(
            postcard::from_bytes::<GatewayRequest<'_>>(&encoded),
            Ok(request),
            "request should round-trip"
        );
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
    pub(super) shared: SharedState,
    pub(crate) bugs: Bugs,
    pub(super) runtime: Runtime,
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
    /// The traffic on the links to it, summed over the live gateways that respond. It decreases
    /// when a gateway stops, and is zero for a region without a direct link.
    pub traffic: RegionTraffic,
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
        Ok(Regions::new(self, SharedState::open(self).await?))
    }

    /// Asks one gateway of this region for the [names of the other regions](Regions::names).
    ///
    /// Unlike [`regions`](Self::regions), this does not make the peer a replica of the gateways'
    /// shared state, so it suits an occasional check on many peers. Returns `None` if no gateway
    /// responds.
    pub async fn region_names(&self) -> Option<BTreeSet<String>> {
        let live = self.members().into_iter().filter(|member| member.state == MemberState::Alive);
        let peers: Vec<_> =
            live.filter_map(|member| Some(PeerName::new(&member.name).ok()?.id())).collect();
        let responses =
            stream::iter(peers).map(|peer| call_peer(self, peer, &GatewayRequest::Names));
        responses.buffer_unordered(SEARCH_CONCURRENCY).filter_map(std::future::ready).next().await
    }
}

/// Sends a request to a peer. Returns `None` if it is not a gateway or has no result.
async fn call_peer<A: for<'a> Deserialize<'a>>(
    mesh: &Mesh,
    to: PeerId,
    request: &GatewayRequest<'_>,
) -> Option<A> {
    let bytes = postcard::to_vec(request).ok()?;
    postcard::from_bytes(&call(mesh.parts().0.mailbox(), to, NAMESPACE, bytes).await?).ok()?
}

impl Regions {
    pub(super) fn new(mesh: &Mesh, shared: SharedState) -> Self {
        let runtime = mesh.runtime().current().expect("regions require a tokio runtime");
        Self { mesh: mesh.clone(), shared, bugs: Bugs::default(), runtime }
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
        let task = self.clone().poll_horizon(regions, Arc::downgrade(&horizon));
        self.runtime.spawn(task);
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
        timeout: Duration,
    ) -> Result<ConsistencyToken, Behind> {
        let (registry, _) = self.mesh.parts();
        let Some(region) = token.region() else { return Ok(token.clone()) };
        if registry.mailbox().region() == Some(region) {
            return Ok(token.clone());
        }
        let text = token.to_string();
        let request =
            GatewayRequest::Arrival { token: &text, time_limit: timeout.min(ATTEMPT_TIMEOUT) };
        self.call_with_retry::<String>(region, &request, timeout).await?.parse().map_err(|_| Behind)
    }

    /// Returns the names of the regions that are linked to this one, or were reachable from it
    /// within the last 24 hours.
    #[must_use]
    pub fn names(&self) -> BTreeSet<String> {
        let gateways = self.shared.gateways(&self.mesh, "").into_iter();
        let linked = gateways.flat_map(|gateway| {
            gateway.links.connected.into_iter().chain(gateway.links.disconnected)
        });
        linked.chain(self.shared.routes(&self.mesh).into_keys()).collect()
    }

    /// Returns the namespaces that at least one live gateway of this region forwards.
    #[must_use]
    pub fn carried(&self) -> BTreeSet<String> {
        let gateways = self.shared.gateways(&self.mesh, "").into_iter();
        gateways.flat_map(|gateway| gateway.links.carried).collect()
    }

    /// Queries the gateways and returns the state of each [remote region](Self::names).
    pub async fn list(&self) -> Vec<KnownRegion> {
        let (gateways, routes) =
            (self.shared.gateways(&self.mesh, ""), self.shared.routes(&self.mesh));
        let states = self.names().into_iter().map(async |region| {
            let is_connected = |gateway: &&LiveGateway| gateway.links.connected.contains(&region);
            let via = routes.get(&region).filter(|path| path.len() > 1);
            let (freshness, traffic) = join(self.freshness(&region), self.traffic(&region)).await;
            KnownRegion {
                traffic,
                gateways: gateways.iter().filter(is_connected).count(),
                age: freshness.map(|freshness| freshness.age()),
                via: via.map(|path| path[0].clone()),
                is_paused: self.shared.is_paused(&region),
                region,
            }
        });
        join_all(states).await
    }

    /// Pauses importing from `region` if `paused` is true, and resumes it otherwise.
    ///
    /// The setting applies to this whole region, includes records relayed by `region`, and survives
    /// gateway restarts. Importing resumes where it stopped. If records have left the remote log by
    /// then, the carried namespaces are flushed, as after a long link outage.
    ///
    /// # Errors
    /// Returns [`ReplicatedError`] if the setting cannot be written to the gateways' shared state.
    pub async fn pause(&self, region: &str, paused: bool) -> Result<(), ReplicatedError> {
        self.shared.set_paused(region, paused).await
    }

    /// Forces a full resynchronisation with `region`.
    ///
    /// This flushes all carried namespaces in this region and starts anti-entropy for replicated
    /// values in the background. Use it if you suspect an inconsistency. Gateways repair the gaps
    /// they detect without it.
    ///
    /// # Errors
    /// Returns [`Behind`] if no gateway imports from `region` within `timeout`.
    pub async fn resync(&self, region: &str, timeout: Duration) -> Result<(), Behind> {
        self.call_with_retry::<bool>(region, &GatewayRequest::Resync(region), timeout)
            .await
            .map(drop)
    }

    /// Returns the name of this peer's region.
    pub(super) fn local_region(&self) -> &str {
        self.mesh.parts().0.mailbox().region().unwrap_or_default()
    }

    pub(super) fn gateways(&self) -> impl Iterator<Item = PeerId> + use<> {
        self.shared.gateways(&self.mesh, "").into_iter().map(|gateway| gateway.peer)
    }

    /// Repeats a request until a gateway responds, because a failover may be in progress.
    async fn call_with_retry<A: for<'a> Deserialize<'a>>(
        &self,
        region: &str,
        request: &GatewayRequest<'_>,
        time_limit: Duration,
    ) -> Result<A, Behind> {
        let attempts = async {
            loop {
                if let Some(response) = self.call_any_gateway(region, request).await {
                    return response;
                }
                self.runtime.sleep(POLL_INTERVAL).await;
            }
        };
        self.runtime.timeout(time_limit, attempts).await.map_err(|_| Behind)
    }

    /// Sends a request to one gateway.
    pub(super) async fn call_gateway<A: for<'a> Deserialize<'a>>(
        &self,
        to: PeerId,
        request: &GatewayRequest<'_>,
    ) -> Option<A> {
        call_peer(&self.mesh, to, request).await
    }

    /// Tries the gateways in election order for `region`, and returns the first response.
    async fn call_any_gateway<A: for<'a> Deserialize<'a>>(
        &self,
        region: &str,
        request: &GatewayRequest<'_>,
    ) -> Option<A> {
        for gateway in self.shared.gateways(&self.mesh, region) {
            if let Some(response) = self.call_gateway(gateway.peer, request).await {
                return Some(response);
            }
        }
        None
    }

    /// Queries all gateways, and returns the lowest lag reported for `region`.
    pub(super) async fn freshness(&self, region: &str) -> Option<Freshness> {
        let request = GatewayRequest::Age(region);
        let gateways = self.shared.gateways(&self.mesh, region).into_iter();
        let responses =
            gateways.map(|gateway| self.call_gateway::<Freshness>(gateway.peer, &request));
        join_all(responses).await.into_iter().flatten().min_by_key(Freshness::age)
    }

    /// Queries all gateways, and returns the sum of their traffic with `region`.
    async fn traffic(&self, region: &str) -> RegionTraffic {
        let (request, mut sum) = (GatewayRequest::Traffic(region), RegionTraffic::default());
        let calls = self.gateways().map(|peer| self.call_gateway::<RegionTraffic>(peer, &request));
        join_all(calls).await.into_iter().flatten().for_each(|traffic| sum += traffic);
        sum
    }

    /// Returns the lag of `region` as of the start of this call, once this peer has applied the
    /// records that it depends on.
    async fn age_of(&self, region: &str) -> Option<Duration> {
        let freshness = self.freshness(region).await?;
        if !Bug::Hasty.is(self.bugs) {
            freshness.wait_for_records(self.mesh.parts().0).await?;
        }
        Some(freshness.age())
    }

    /// Advances `horizon` until it is dropped or the mesh stops.
    async fn poll_horizon(self, regions: Vec<Label>, horizon: Weak<Horizon>) {
        let (registry, _) = self.mesh.parts();
        let mut pending = PendingWatermarks::default();
        while self.mesh.is_running()
            && let Some(horizon) = horizon.upgrade()
        {
            let requested_at = registry.time().now();
            let ages = join_all(regions.iter().map(|region| self.age_of(region.as_str()))).await;
            // Use the greatest lag, and only if the lag of every region is known.
            let furthest = |max: Duration, age: Option<Duration>| Some(age?.max(max));
            if let Some(age) = ages.into_iter().try_fold(Duration::ZERO, furthest) {
                pending.push((requested_at, registry.time().now()), age);
            }
            let is_hasty = Bug::Hasty.is(self.bugs);
            let proven =
                if is_hasty { BootTime::from_nanos(u64::MAX) } else { registry.horizon().proven() };
            if let Some(watermark) = pending.take_ready(proven) {
                horizon.advance(watermark);
            }
            drop(horizon);
            self.runtime.sleep(POLL_INTERVAL).await;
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
