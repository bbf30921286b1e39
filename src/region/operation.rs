//! Operations: tracks the progress of a write to other regions.
//!
//! No peer keeps a table of operations. An operation's ID is a consistency token, so any peer of
//! the writer's region can query it at any time, even after a gateway failover.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use futures_util::future::{BoxFuture, join, join_all};
use futures_util::stream::FuturesUnordered;
use thiserror::Error;
use weft_proto::id::{Label, PeerName};

use super::client::{GatewayRequest, POLL_INTERVAL, Regions};
use super::progress::{Progress, Stage, StatusQuery, first_some};
use crate::mesh::Mesh;
use crate::ops::{Invalidate, Refusal};
use crate::rpc::has_reached;
use crate::types::{ConsistencyToken, PublishError};
use crate::view::OperationStats;

/// The default timeout when waiting for an invalidation.
const INVALIDATION_TIMEOUT: Duration = Duration::from_secs(30);
/// The default timeout for other waits, which may cover large values.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);
/// Longer timeouts are clamped to this.
const TIMEOUT_MAX: Duration = Duration::from_secs(60 * 60);
/// The minimum timeout of a status query: one round trip, plus the time a gateway waits for an
/// unresponsive peer. If a link is far behind, each retry may take as long as all earlier attempts
/// together.
const QUERY_TIMEOUT: Duration = Duration::from_millis(2_500);
/// The maximum number of concurrent waits per peer, which matches the number of requests a link
/// serves. Further waits are refused.
const PENDING_MAX: usize = 1_024;

/// A write and its progress in other regions.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Operation {
    /// The ID to pass to [`Regions::status`] or [`Regions::wait_for`], on any peer of the writer's
    /// region.
    pub id: ConsistencyToken,
    /// The progress in each region that was queried, by region name.
    pub regions: BTreeMap<String, Progress>,
}

/// An error returned when waiting for other regions or querying an operation.
///
/// An awaited invalidation has been published unless the error is [`Publish`](Self::Publish).
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum OperationError {
    /// No gateway forwards this namespace to other regions.
    #[error("no gateway forwards namespace {0:?} to other regions")]
    NotCarried(String),
    /// A region named in [`Wait::in_regions`] does not receive the write, or is this peer's own.
    #[error("cannot wait for region {0:?}: the write is not forwarded there")]
    NotSentTo(String),
    /// The write's scope, key policy or targets restrict it to this region.
    #[error("cannot wait for other regions: the write's scope or targets keep it in this region")]
    StaysHere,
    /// No region was named, and no other region is known.
    #[error(
        "no other region is known: name the regions to wait for, or check that a gateway is up"
    )]
    NoRegions,
    /// The quorum is zero, or exceeds the number of other regions that receive the whole write.
    #[error(
        "invalid quorum of {wanted}: it must be at least 1 and at most the number of other \
         regions that receive the whole write ({known})"
    )]
    TooFewRegions {
        /// The requested quorum.
        wanted: usize,
        /// The number of other regions that receive the whole write.
        known: usize,
    },
    /// The operation ID was issued in another region, which this variant names.
    #[error("the operation belongs to region {0:?}; query a peer in that region")]
    Foreign(String),
    /// The timeout is zero.
    #[error("the timeout must be greater than zero")]
    ZeroTimeout,
    /// The limit of 1,024 concurrent waits on this peer was reached.
    #[error("too many calls are waiting for other regions (limit {max}); try again later")]
    TooMany {
        /// The maximum number of concurrent waits.
        max: usize,
    },
    /// Publishing the write or issuing its ID failed.
    ///
    /// The call published nothing, unless the error is [`PublishError::Incomplete`] or
    /// [`PublishError::NoToken`].
    #[error(transparent)]
    Publish(#[from] PublishError),
    /// The timeout expired before enough regions reached the stage. Contains the progress so far.
    ///
    /// The write was published and is not rolled back. Delivery to other regions continues.
    #[error("published, but timed out waiting for other regions: {0}")]
    TimedOut(Operation),
}

/// A builder that waits until a write reaches a [`Stage`] in other regions.
///
/// Created by [`Invalidate::wait`], [`Regions::wait`] and [`Regions::wait_for`]. Awaiting it
/// returns the [`Operation`]. It must be awaited within a tokio runtime.
///
/// A peer runs at most 1,024 waits at a time.
///
/// ```no_run
/// # async fn example(mesh: weft::Mesh, users: weft::Cache<String>) -> Result<(), Box<dyn std::error::Error>> {
/// let regions = mesh.regions().await?;
/// let done = users.invalidate("ann").wait(&regions, weft::Stage::Applied).quorum(2).await?;
/// println!("{done}");
/// # Ok(()) }
/// ```
///
/// # Dropping and cancellation
///
/// If it was created from an [`Invalidate`] and is dropped unfinished, the invalidation still takes
/// effect and only the wait is abandoned. Dropping it publishes nothing if:
///
/// - [`cancel_on_drop`](Invalidate::cancel_on_drop) was called on the invalidation, or
/// - [`check`](Self::check) returned an error.
///
/// # Errors
///
/// Awaiting it fails with an [`OperationError`]. Some errors occur after the write was published.
#[must_use = "await it to wait for other regions; dropping it does not cancel an invalidation"]
pub struct Wait<'a> {
    regions: &'a Regions,
    /// Publishes the write if necessary, and yields its operation ID.
    id: BoxFuture<'a, Result<ConsistencyToken, OperationError>>,
    /// Keeps the invalidation in `id` from taking effect on drop, after an error has reported that
    /// nothing was published.
    refusal: Refusal,
    /// The namespace of the write, if known.
    namespace: Option<String>,
    /// The destination regions of each part of the write. `None` stands for all regions.
    scopes: BTreeSet<Option<Arc<[Label]>>>,
    /// The regions passed to [`in_regions`](Self::in_regions).
    named: Option<BTreeSet<String>>,
    stage: Stage,
    quorum: Option<usize>,
    time_limit: Duration,
}

impl<'a, K: AsRef<[u8]> + Send + 'a> Invalidate<'a, K> {
    /// Invalidates, then waits until the invalidation reaches `stage` in the other regions that
    /// receive it.
    ///
    /// The default timeout is 30 seconds. See [`Wait`] for options, errors and cancellation.
    pub fn wait(mut self, regions: &'a Regions, stage: Stage) -> Wait<'a> {
        let (namespace, scopes) = (Some(self.namespace().to_owned()), self.regions());
        let refusal = self.refusal();
        let id = Box::pin(async move {
            self.await?;
            regions.id().await.map_err(|_| PublishError::NoToken.into())
        });
        Wait {
            id,
            refusal,
            namespace,
            scopes,
            time_limit: INVALIDATION_TIMEOUT,
            ..regions.wait(stage)
        }
    }
}

impl Regions {
    /// Waits until everything this peer has published so far reaches `stage` in other regions.
    ///
    /// Use it after a cache write or a replicated write, for example. It covers only the records
    /// that gateways forward. The default timeout is 60 seconds. See [`Wait`] for options.
    pub fn wait(&self, stage: Stage) -> Wait<'_> {
        Wait {
            regions: self,
            id: Box::pin(self.id()),
            refusal: Refusal::default(),
            namespace: None,
            scopes: [None].into(),
            named: None,
            stage,
            quorum: None,
            time_limit: DEFAULT_TIMEOUT,
        }
    }

    /// Like [`wait`](Self::wait), but waits for an [operation ID](Operation::id) or any other
    /// consistency token of this region.
    ///
    /// With a token of another region, the wait fails with [`OperationError::Foreign`].
    pub fn wait_for(&self, id: &ConsistencyToken, stage: Stage) -> Wait<'_> {
        let id = self.check_own(id).map(|()| id.clone());
        Wait { id: Box::pin(std::future::ready(id)), ..self.wait(stage) }
    }

    /// Returns the progress of an operation in each [other region](Self::names).
    ///
    /// This takes one round trip between regions, and at most 2.5 seconds.
    ///
    /// Operations do not expire, but one stays at `sent` if no gateway knows its writer. That can
    /// happen once a thousand other processes have exited after it, or after all peers of the
    /// region have stopped. For a region that the write does not go to, `applied` means that
    /// nothing remains to be done.
    ///
    /// # Errors
    ///
    /// Returns [`OperationError::Foreign`] if `id` was issued in another region.
    pub async fn status(&self, id: &ConsistencyToken) -> Result<Operation, OperationError> {
        self.check_own(id)?;
        let queries = self.names().into_iter().map(|region| async move {
            let progress = self.query_status(id, status_query(&region, Stage::Applied)).await;
            (region, progress)
        });
        let (is_exported, queries) = join(self.is_exported(id), join_all(queries)).await;
        let fallback = Progress::at(if is_exported { Stage::Exported } else { Stage::Sent });
        let or_fallback = |(region, progress): (_, Option<_>)| {
            (region, progress.unwrap_or_else(|| fallback.clone()))
        };
        Ok(Operation { id: id.clone(), regions: queries.into_iter().map(or_fallback).collect() })
    }

    /// Returns statistics on this peer's waits for other regions.
    #[must_use]
    pub fn stats(&self) -> OperationStats {
        *self.mesh.operations()
    }

    fn check_own(&self, id: &ConsistencyToken) -> Result<(), OperationError> {
        match id.region() {
            Some(other) if other != self.local_region() => {
                Err(OperationError::Foreign(other.to_owned()))
            }
            _ => Ok(()),
        }
    }

    /// Returns an operation ID that covers everything this peer has published so far.
    ///
    /// The ID is a consistency token that leaves out other peers' records, which keeps it short.
    ///
    /// # Errors
    ///
    /// Returns [`OperationError::Publish`] if the peer has left the mesh or too many token requests
    /// are pending.
    pub async fn id(&self) -> Result<ConsistencyToken, OperationError> {
        let original_id =
            PeerName::new(self.mesh.name()).expect("invariant: name was validated at startup").id();
        Ok(self.mesh.token().await?.own_streams(original_id))
    }

    /// Returns `true` if any local gateway has applied the write.
    async fn is_exported(&self, id: &ConsistencyToken) -> bool {
        let check_gateway = |peer| async move {
            has_reached(self.mesh.parts().0.mailbox(), peer, id).await.then_some(())
        };
        first_some(self.gateways().map(check_gateway).collect()).await.is_some()
    }

    /// Asks the local gateways to forward `query` behind the records covered by a local `token`,
    /// and returns the first response.
    pub(super) async fn query_status(
        &self,
        token: &ConsistencyToken,
        query: StatusQuery,
    ) -> Option<Progress> {
        let (token, time_limit) = (token.to_string(), query.time_limit);
        let request = GatewayRequest::Progress { token: &token, query };
        let calls = self.gateways().map(|gateway| self.call_gateway(gateway, &request)).collect();
        self.runtime.timeout(time_limit, first_some(calls)).await.ok()?
    }

    /// Polls a region until it reaches the stage in `query`, storing each response in `current`.
    async fn poll_until_stage(
        &self,
        id: &ConsistencyToken,
        query: StatusQuery,
        current: &mut Progress,
    ) {
        let start = self.runtime.now();
        while current.stage < query.stage {
            let response = if current.stage == Stage::Sent {
                self.is_exported(id).await.then(|| Progress::at(Stage::Exported))
            } else {
                let time_limit = self.runtime.since(start).max(QUERY_TIMEOUT);
                self.query_once(id, StatusQuery { time_limit, ..query.clone() }, current).await
            };
            let previous = current.stage;
            if let Some(progress) = response {
                *current = progress;
            }
            if current.stage <= previous {
                self.runtime.sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Sends one status query.
    ///
    /// If the response is delayed by a slow peer in the remote region, a second query advances
    /// `current` to [`Stage::Imported`], so that a timeout does not blame the link.
    async fn query_once(
        &self,
        id: &ConsistencyToken,
        query: StatusQuery,
        current: &mut Progress,
    ) -> Option<Progress> {
        let mut response = pin!(self.query_status(id, query.clone()));
        let may_be_imported = (current.stage, query.stage) == (Stage::Exported, Stage::Applied);
        let imported = async {
            self.runtime.sleep(POLL_INTERVAL).await;
            self.query_status(id, StatusQuery { stage: Stage::Imported, ..query }).await
        };
        tokio::select! {
            biased;
            response = &mut response => return response,
            Some(imported) = imported, if may_be_imported => *current = imported,
        }
        response.await
    }
}

fn status_query(region: &str, stage: Stage) -> StatusQuery {
    StatusQuery {
        path: Vec::new(),
        region: region.to_owned(),
        namespace: None,
        stage,
        time_limit: QUERY_TIMEOUT,
    }
}

impl Wait<'_> {
    /// Waits for these regions only. The write is still forwarded to the others.
    ///
    /// By default it waits for all regions that the write names, or for all
    /// [known regions](Regions::names) if it names none.
    pub fn in_regions(mut self, regions: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.named = Some(regions.into_iter().map(Into::into).collect());
        self
    }

    /// Sets the namespace of the write, so that only gateways that forward it report progress.
    ///
    /// [`Invalidate::wait`] sets this automatically.
    pub fn namespace(mut self, namespace: impl Into<String>) -> Self {
        self.namespace = Some(namespace.into());
        self
    }

    /// Sets how many of the awaited regions must reach the stage. The minimum is 1, and by default
    /// all of them must.
    ///
    /// The writer's own region does not count, nor does a region that receives only some of the
    /// keys.
    pub const fn quorum(mut self, regions: usize) -> Self {
        self.quorum = Some(regions);
        self
    }

    /// Limits the wait to the regions that receive `parts`, for a write that consists of several
    /// invalidations in one namespace.
    ///
    /// This publishes nothing. See [`combine`](Self::combine) for which regions are awaited.
    pub fn covering<'p, 'i: 'p, K: 'p>(
        mut self,
        parts: impl IntoIterator<Item = &'p Invalidate<'i, K>>,
    ) -> Self {
        self.scopes = parts.into_iter().flat_map(Invalidate::regions).collect();
        self
    }

    /// Returns the regions to wait for, given the regions that receive each part of a write.
    ///
    /// A wait for all regions includes every region that receives some part. A
    /// [quorum](Self::quorum) counts only the regions that receive all parts. Use this to wait once
    /// for a write that was [checked](Self::check) and published in batches.
    pub fn combine(
        parts: impl IntoIterator<Item = BTreeSet<String>>,
        is_quorum: bool,
    ) -> BTreeSet<String> {
        let combined = |all: BTreeSet<_>, part| if is_quorum { &all & &part } else { &all | &part };
        parts.into_iter().reduce(combined).unwrap_or_default()
    }

    /// Sets the timeout, which includes any wait for capacity in the publish queue.
    ///
    /// The default is 30 seconds for [`Invalidate::wait`] and 60 seconds otherwise. Values above
    /// one hour are treated as one hour. A zero timeout fails with [`OperationError::ZeroTimeout`].
    pub const fn timeout(mut self, timeout: Duration) -> Self {
        self.time_limit = timeout;
        self
    }

    /// Validates the wait without publishing anything, and returns the regions it would wait for.
    ///
    /// Awaiting performs the same check first. If this method returns an error, dropping the
    /// builder discards its invalidation. If it succeeds, [dropping](Wait) still invalidates.
    ///
    /// # Errors
    ///
    /// Returns [`OperationError::ZeroTimeout`], [`OperationError::NotCarried`],
    /// [`OperationError::NotSentTo`], [`OperationError::NoRegions`], [`OperationError::StaysHere`]
    /// or [`OperationError::TooFewRegions`].
    pub fn check(&self) -> Result<BTreeSet<String>, OperationError> {
        self.refusal.set_if_err(self.awaited_regions())
    }

    fn awaited_regions(&self) -> Result<BTreeSet<String>, OperationError> {
        if self.time_limit.is_zero() {
            return Err(OperationError::ZeroTimeout);
        }
        // The carried namespaces are unknown while no gateway is alive.
        let carried = self.regions.carried();
        let is_uncarried = |name: &&String| !carried.is_empty() && !carried.contains(*name);
        if let Some(namespace) = self.namespace.as_ref().filter(is_uncarried) {
            return Err(OperationError::NotCarried(namespace.clone()));
        }
        let mut awaited = self.named.clone().unwrap_or_else(|| {
            let scoped =
                self.scopes.iter().flatten().flat_map(|to| to.iter().map(ToString::to_string));
            scoped.chain(self.regions.names()).collect()
        });
        if awaited.is_empty() {
            return Err(OperationError::NoRegions);
        }
        awaited.remove(self.regions.local_region());
        let receivers = |scope: &Option<Arc<[Label]>>| match scope {
            Some(to) => &awaited & &to.iter().map(ToString::to_string).collect(),
            None => awaited.clone(),
        };
        let awaited = Self::combine(self.scopes.iter().map(receivers), self.quorum.is_some());
        if let Some(region) = self.named.iter().flatten().find(|name| !awaited.contains(*name)) {
            return Err(OperationError::NotSentTo(region.clone()));
        }
        if awaited.is_empty() && self.quorum.is_none() {
            return Err(OperationError::StaysHere);
        }
        let (wanted, known) = (self.quorum.unwrap_or(1), awaited.len());
        if !(1..=known).contains(&wanted) {
            return Err(OperationError::TooFewRegions { wanted, known });
        }
        Ok(awaited)
    }

    async fn run(self) -> Result<Operation, OperationError> {
        // After an error, dropping the invalidation publishes it.
        let awaited = self.awaited_regions()?;
        let Self { regions, mut id, refusal, namespace, stage, quorum, time_limit, .. } = self;
        let (deadline, wanted) =
            (regions.runtime.now() + time_limit.min(TIMEOUT_MAX), quorum.unwrap_or(awaited.len()));
        let id = regions
            .runtime
            .timeout_at(deadline, &mut id)
            .await
            .map_err(|_| refusal.time_out())??;
        let mut by_region: BTreeMap<_, _> =
            awaited.into_iter().map(|region| (region, Progress::at(Stage::Sent))).collect();
        let polls = FuturesUnordered::new();
        for (region, current) in &mut by_region {
            let query = StatusQuery { namespace: namespace.clone(), ..status_query(region, stage) };
            polls.push(regions.poll_until_stage(&id, query, current));
        }
        let is_met = regions.runtime.timeout_at(deadline, polls.take(wanted).count()).await.is_ok();
        let operation = Operation { id, regions: by_region };
        if is_met { Ok(operation) } else { Err(OperationError::TimedOut(operation)) }
    }
}

impl<'a> IntoFuture for Wait<'a> {
    type Output = Result<Operation, OperationError>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            // Waiting for `Sent` only returns the ID, so it needs no slot.
            if self.stage == Stage::Sent {
                return self.run().await;
            }
            let slot = WaitSlot::acquire(&self.regions.mesh)?;
            let result = self.run().await;
            slot.finish(&result);
            result
        })
    }
}

/// A guard that counts a wait towards [`PENDING_MAX`] and records its outcome in the statistics.
struct WaitSlot<'a> {
    mesh: &'a Mesh,
    start: Instant,
    is_finished: bool,
}

impl<'a> WaitSlot<'a> {
    fn acquire(mesh: &'a Mesh) -> Result<Self, OperationError> {
        let mut stats = mesh.operations();
        if stats.pending >= PENDING_MAX as u64 {
            stats.failed += 1;
            return Err(OperationError::TooMany { max: PENDING_MAX });
        }
        stats.pending += 1;
        Ok(Self { mesh, start: mesh.runtime().now(), is_finished: false })
    }

    fn finish(mut self, result: &Result<Operation, OperationError>) {
        self.is_finished = true;
        let mut stats = self.mesh.operations();
        match result {
            Ok(_) => {
                stats.met += 1;
                stats.waited += self.mesh.runtime().since(self.start);
            }
            Err(OperationError::TimedOut(_)) => {
                /// A working link can take this long to report a stage.
                const PATIENCE_MIN: Duration = Duration::from_millis(900);
                stats.timed_out += 1;
                stats.impatient += u64::from(self.mesh.runtime().since(self.start) < PATIENCE_MIN);
            }
            Err(_) => stats.failed += 1,
        }
    }
}

impl Drop for WaitSlot<'_> {
    fn drop(&mut self) {
        let mut stats = self.mesh.operations();
        stats.pending -= 1;
        stats.abandoned += u64::from(!self.is_finished);
    }
}

impl fmt::Display for Operation {
    /// Formats the progress by region, for example `ap exported, us imported (not at us-3)`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (region, Progress { stage, laggards, .. })) in self.regions.iter().enumerate() {
            write!(f, "{}{region} {stage}", if index > 0 { ", " } else { "" })?;
            if !laggards.is_empty() {
                write!(f, " (not at {})", laggards.join(" "))?;
            }
        }
        Ok(())
    }
}

impl fmt::Debug for Wait<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Wait").field("stage", &self.stage).finish_non_exhaustive()
    }
}
