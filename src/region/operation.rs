//! Operations: writes whose way to other regions somebody follows.
//!
//! In: a stage, regions, a time. Out: how far the write is in each. Nobody keeps a table of them: an operation's id is a token, so any
//! peer can ask, later too, whichever gateways there are then.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::identity;
use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::{BoxFuture, join, join_all};
use futures_util::stream::FuturesUnordered;
use thiserror::Error;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use weft_proto::id::{Label, PeerName};

use super::asking::{ASK_EVERY, Asks, Regions};
use super::progress::{Inquiry, Progress, Stage, first};
use crate::coherence::{ConsistencyToken, Invalidate, PublishError, has_reached};
use crate::mesh::Mesh;
use crate::view::OperationStats;

/// Unless the caller says otherwise: for an invalidation, and for anything, which may be long values.
const INVALIDATION_PATIENCE: Duration = Duration::from_secs(30);
const PATIENCE: Duration = Duration::from_secs(60);
/// Whatever the caller says.
const PATIENCE_MAX: Duration = Duration::from_secs(60 * 60);
/// One look takes a round trip, and as long as a gateway waits for a peer that is stopped. On a link that is far behind each next one may
/// take as long as all before it.
const LOOK: Duration = Duration::from_millis(2_500);
/// Callers of one peer who wait at a time: as many as a link serves. Beyond it they are refused before they publish.
const PENDING_MAX: usize = 1_024;

/// A write, and how far it has come.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Operation {
    /// For [`Regions::status`] and [`Regions::wait_for`], at any peer of the writer's region.
    pub id: ConsistencyToken,
    /// By region that was asked.
    pub regions: BTreeMap<String, Progress>,
}

/// Why a caller does not know that a write has come as far as it wanted. But for the last two, the call has published nothing.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum OperationError {
    /// No gateway carries the namespace.
    #[error("no gateway carries {0:?} to other regions")]
    NotCarried(String),
    /// The write does not go to a region that is to be waited for, or that is its own.
    #[error("it does not cross to region {0:?}")]
    NotSentTo(String),
    /// Its scope, its policy or its targets keep the write in this region.
    #[error("it stays in this region, by its scope or its targets")]
    StaysHere,
    /// No region is named, and none is known.
    #[error("no region is named, and no gateway of this one is alive to say which there are")]
    NoRegions,
    /// The quorum is zero, or more than there are regions that all of the write goes to.
    #[error("there is no quorum of {wanted} in the {known} other regions that all of it goes to")]
    TooFewRegions {
        /// How many were to have it.
        wanted: usize,
        /// How many it goes to.
        known: usize,
    },
    /// The id is of another region.
    #[error("the operation is of region {0:?}: ask there")]
    Foreign(String),
    /// Nothing crosses in no time.
    #[error("the timeout is zero")]
    ZeroTimeout,
    /// As many callers as there can be wait already.
    #[error("{max} callers wait for other regions already, as many as there can be")]
    TooMany {
        /// How many there can be.
        max: usize,
    },
    /// As from [`Invalidate::token`].
    #[error(transparent)]
    Publish(#[from] PublishError),
    /// It is published, and goes on its way: only the waiting has ended.
    #[error("published, but not far enough in time: {0}")]
    TimedOut(Operation),
}

/// Waits until a write has come to a [`Stage`] in other regions. Made by [`Invalidate::wait`], [`Regions::wait`] and
/// [`Regions::wait_for`]; to be awaited in a tokio runtime. To drop it abandons the waiting, and nothing else.
///
/// ```no_run
/// # async fn example(mesh: weft::Mesh, users: weft::Cache<String>) -> Result<(), Box<dyn std::error::Error>> {
/// let regions = mesh.regions().await?;
/// let done = users.invalidate("ann").wait(&regions, weft::Stage::Applied).quorum(2).await?;
/// println!("{done}");
/// # Ok(()) }
/// ```
#[must_use = "nothing happens until it is awaited"]
pub struct Wait<'a> {
    regions: &'a Regions,
    /// Publishes, where that is yet to be done.
    id: BoxFuture<'a, Result<ConsistencyToken, OperationError>>,
    /// Where the write is known: its namespace, and the regions that its parts are limited to.
    namespace: Option<String>,
    scopes: BTreeSet<Option<Arc<[Label]>>>,
    named: Option<BTreeSet<String>>,
    stage: Stage,
    quorum: Option<usize>,
    patience: Duration,
}

impl<'a, K: AsRef<[u8]> + Send + 'a> Invalidate<'a, K> {
    /// Waits until it has come so far in the other regions that it goes to, for 30 seconds: see [`Wait`].
    pub fn wait(self, regions: &'a Regions, stage: Stage) -> Wait<'a> {
        let (namespace, scopes) = (Some(self.namespace().to_owned()), self.regions());
        let id = Box::pin(async move {
            self.await?;
            regions.id().await
        });
        Wait { id, namespace, scopes, patience: INVALIDATION_PATIENCE, ..regions.wait(stage) }
    }
}

impl Regions {
    /// Waits until everything that was published through this mesh before has come so far, as far as it crosses: after a write or a held
    /// value, say. For 60 seconds: see [`Wait`].
    pub fn wait(&self, stage: Stage) -> Wait<'_> {
        Wait {
            regions: self,
            id: Box::pin(self.id()),
            namespace: None,
            scopes: [None].into(),
            named: None,
            stage,
            quorum: None,
            patience: PATIENCE,
        }
    }

    /// As [`wait`](Self::wait), for an [operation](Operation::id), or any other token of this region.
    pub fn wait_for(&self, id: &ConsistencyToken, stage: Stage) -> Wait<'_> {
        let id = self.check_own(id).map(|()| id.clone());
        Wait { id: Box::pin(std::future::ready(id)), ..self.wait(stage) }
    }

    /// How far an operation is in each [other region](Self::names). Takes a round trip, and 2.5 seconds at most.
    ///
    /// # Errors
    /// [`OperationError::Foreign`].
    pub async fn status(&self, id: &ConsistencyToken) -> Result<Operation, OperationError> {
        self.check_own(id)?;
        let looks = self.names().into_iter().map(|region| async move {
            let progress = self.pass_on(id, inquiry(&region, Stage::Applied)).await;
            (region, progress)
        });
        let (is_exported, looks) = join(self.is_exported(id), join_all(looks)).await;
        let least = Progress::at(if is_exported { Stage::Exported } else { Stage::Sent });
        let or_least = |(region, progress): (_, Option<_>)| {
            (region, progress.unwrap_or_else(|| least.clone()))
        };
        Ok(Operation { id: id.clone(), regions: looks.into_iter().map(or_least).collect() })
    }

    /// What became of the callers who waited at this peer.
    #[must_use]
    pub fn stats(&self) -> OperationStats {
        *self.mesh.operations()
    }

    fn check_own(&self, id: &ConsistencyToken) -> Result<(), OperationError> {
        match id.region() {
            Some(other) if other != self.own() => Err(OperationError::Foreign(other.to_owned())),
            _ => Ok(()),
        }
    }

    /// The id of all that was published through this mesh by now: a token without what this peer has only seen, so that it is short.
    ///
    /// # Errors
    /// [`OperationError::Publish`].
    pub async fn id(&self) -> Result<ConsistencyToken, OperationError> {
        let began_as = PeerName::new(self.mesh.name()).expect("invariant: it has started").id();
        Ok(self.mesh.token().await?.own_part(began_as))
    }

    async fn is_exported(&self, id: &ConsistencyToken) -> bool {
        let has =
            |peer| async move { has_reached(self.mesh.parts().0, peer, id).await.then_some(()) };
        first(self.gateways().map(has).collect()).await.is_some()
    }

    /// Has the gateways here send an inquiry after all that a token of this region is about.
    pub(super) async fn pass_on(
        &self,
        token: &ConsistencyToken,
        inquiry: Inquiry,
    ) -> Option<Progress> {
        let (token, patience) = (token.to_string(), inquiry.patience);
        let asks = Asks::Progress { token: &token, inquiry };
        let asked = self.gateways().map(|gateway| self.ask_one(gateway, &asks)).collect();
        timeout(patience, first(asked)).await.ok()?
    }

    /// Asks until a region has come to a stage, and notes each answer.
    async fn pursue(&self, id: &ConsistencyToken, inquiry: Inquiry, known: &mut Progress) {
        let began = Instant::now();
        while known.stage < inquiry.stage {
            let answer = if known.stage == Stage::Sent {
                self.is_exported(id).await.then(|| Progress::at(Stage::Exported))
            } else {
                let patience = began.elapsed().max(LOOK);
                self.look(id, Inquiry { patience, ..inquiry.clone() }, known).await
            };
            let before = known.stage;
            if let Some(progress) = answer {
                *known = progress;
            }
            if known.stage <= before {
                sleep(ASK_EVERY).await;
            }
        }
    }

    /// One inquiry. While it waits for a slow peer there, it is noted that the link is not to blame.
    async fn look(
        &self,
        id: &ConsistencyToken,
        inquiry: Inquiry,
        known: &mut Progress,
    ) -> Option<Progress> {
        let mut answer = pin!(self.pass_on(id, inquiry.clone()));
        let is_unclear = (known.stage, inquiry.stage) == (Stage::Exported, Stage::Applied);
        let imported = async {
            sleep(ASK_EVERY).await;
            self.pass_on(id, Inquiry { stage: Stage::Imported, ..inquiry }).await
        };
        tokio::select! {
            answer = &mut answer => return answer,
            Some(imported) = imported, if is_unclear => *known = imported,
        }
        answer.await
    }
}

fn inquiry(region: &str, stage: Stage) -> Inquiry {
    Inquiry {
        passed: Vec::new(),
        region: region.to_owned(),
        namespace: None,
        stage,
        patience: LOOK,
    }
}

impl Wait<'_> {
    /// Waits for these regions only; the write goes to the others all the same. Unless this is called: for all that the write names, or
    /// else all that are [known](Regions::names).
    pub fn in_regions(mut self, regions: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.named = Some(regions.into_iter().map(Into::into).collect());
        self
    }

    /// Says which namespace was written, so that only gateways answer that carry it. [`Invalidate::wait`] does so by itself.
    pub fn namespace(mut self, namespace: impl Into<String>) -> Self {
        self.namespace = Some(namespace.into());
        self
    }

    /// Any so many of them are enough, at least one. The writer's own region does not count, nor one that some of the keys don't go to.
    pub const fn quorum(mut self, regions: usize) -> Self {
        self.quorum = Some(regions);
        self
    }

    /// Waits for so long at most, also for room in the publish queue; an hour whatever it says.
    pub const fn timeout(mut self, timeout: Duration) -> Self {
        self.patience = timeout;
        self
    }

    /// Tells now what would otherwise be refused before anything is published. Returns the regions that it would wait for.
    ///
    /// # Errors
    /// [`OperationError`].
    pub fn check(&self) -> Result<BTreeSet<String>, OperationError> {
        if self.patience.is_zero() {
            return Err(OperationError::ZeroTimeout);
        }
        // While no gateway is alive nobody can tell.
        let carried = self.regions.carried();
        let stays = |name: &&String| !carried.is_empty() && !carried.contains(*name);
        if let Some(namespace) = self.namespace.as_ref().filter(stays) {
            return Err(OperationError::NotCarried(namespace.clone()));
        }
        let crosses = |region: &String| {
            let is_in = |to: &Arc<[Label]>| to.iter().any(|name| name.as_str() == region);
            let mut parts = self.scopes.iter().map(|scope| scope.as_ref().is_none_or(is_in));
            // A region that gets nothing of some keys can't stand for another one.
            let goes =
                if self.quorum.is_some() { parts.all(identity) } else { parts.any(identity) };
            goes && region != self.regions.own()
        };
        if let Some(region) = self.named.iter().flatten().find(|region| !crosses(region)) {
            return Err(OperationError::NotSentTo(region.clone()));
        }
        let mut awaited = self.named.clone().unwrap_or_else(|| {
            let scoped =
                self.scopes.iter().flatten().flat_map(|to| to.iter().map(ToString::to_string));
            scoped.chain(self.regions.names()).collect()
        });
        if awaited.is_empty() {
            return Err(OperationError::NoRegions);
        }
        awaited.retain(crosses);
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
        let awaited = self.check()?;
        let Self { regions, id, namespace, stage, quorum, patience, .. } = self;
        let (until, wanted) =
            (Instant::now() + patience.min(PATIENCE_MAX), quorum.unwrap_or(awaited.len()));
        let id = timeout_at(until, id).await.map_err(|_| PublishError::Backpressure)??;
        let mut all: BTreeMap<_, _> =
            awaited.into_iter().map(|region| (region, Progress::at(Stage::Sent))).collect();
        let pursued = FuturesUnordered::new();
        for (region, known) in &mut all {
            let inquiry = Inquiry { namespace: namespace.clone(), ..inquiry(region, stage) };
            pursued.push(regions.pursue(&id, inquiry, known));
        }
        let is_met = timeout_at(until, pursued.take(wanted).count()).await.is_ok();
        let operation = Operation { id, regions: all };
        if is_met { Ok(operation) } else { Err(OperationError::TimedOut(operation)) }
    }
}

impl<'a> IntoFuture for Wait<'a> {
    type Output = Result<Operation, OperationError>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            // Who only wants the id waits for nobody.
            if self.stage == Stage::Sent {
                return self.run().await;
            }
            let pending = Pending::begin(&self.regions.mesh)?;
            let result = self.run().await;
            pending.end(&result);
            result
        })
    }
}

/// A place among those who wait.
struct Pending<'a> {
    mesh: &'a Mesh,
    since: Instant,
    has_ended: bool,
}

impl<'a> Pending<'a> {
    fn begin(mesh: &'a Mesh) -> Result<Self, OperationError> {
        let mut stats = mesh.operations();
        if stats.pending >= PENDING_MAX as u64 {
            stats.failed += 1;
            return Err(OperationError::TooMany { max: PENDING_MAX });
        }
        stats.pending += 1;
        Ok(Self { mesh, since: Instant::now(), has_ended: false })
    }

    fn end(mut self, result: &Result<Operation, OperationError>) {
        self.has_ended = true;
        let mut stats = self.mesh.operations();
        match result {
            Ok(_) => {
                stats.met += 1;
                stats.waited += self.since.elapsed();
            }
            Err(OperationError::TimedOut(_)) => stats.timed_out += 1,
            Err(_) => stats.failed += 1,
        }
    }
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        let mut stats = self.mesh.operations();
        stats.pending -= 1;
        stats.abandoned += u64::from(!self.has_ended);
    }
}

impl fmt::Display for Operation {
    /// As `ap exported, us imported (not at us-3)`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (region, Progress { stage, laggards, .. })) in self.regions.iter().enumerate() {
            write!(f, "{}{region} {stage}", if at > 0 { ", " } else { "" })?;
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
