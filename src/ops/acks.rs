//! Acknowledgements: waits until other peers have applied the records that this peer published.
//!
//! This file holds the caller's side. `peer::ack_waits` tracks the acknowledgements in the event
//! loop. An invalidation follows a change of the source, so it is published even if its wait fails.

use std::fmt;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, poll_immediate, select};
use thiserror::Error;
use tokio::sync::oneshot;
use weft_cache::TimeSource;
use weft_cache::sync::woken;
use weft_proto::id::{Label, PeerName, Seq};
use weft_proto::wire::note::{Priority, Targets};

use super::refusal::Refusal;
use crate::mailbox::{
    ACKS_MAX, AckReport, AckRequest, AckResult, AckSlot, Mailbox, Quorum, Reach, Request,
};
use crate::registry::Registry;
use crate::types::PublishError;

const TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);
/// Longer timeouts are clamped to this.
const TIMEOUT_MAX: Duration = Duration::from_secs(60 * 60);

/// A boxed future. The allocation is negligible next to a network round trip.
type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A builder that waits until other peers have applied an invalidation or earlier records.
///
/// Created by [`Invalidate::acked`](crate::Invalidate::acked), [`Mesh::acked`](crate::Mesh::acked)
/// and their `acked_by_all` variants. Awaiting it returns [`Acks`]. The default
/// [timeout](Self::timeout) is 30 seconds.
///
/// A peer counts once it has applied the record, or has flushed every entry that the record could
/// affect. Either way, it no longer returns the invalidated values. A peer that fails after it
/// acknowledged still counts.
///
/// If a name conflict forced this process to take a new name or generation, only records published
/// since then are covered. Until there is one, the wait fails with [`AckError::Interrupted`].
///
/// ```no_run
/// # async fn example(users: weft::Cache<String>) -> Result<(), weft::invalidation::AckError> {
/// let acks = users.invalidate("ann").acked(2).zones(2).await?;
/// println!("{} acknowledged first, after {:?}", acks.by[0].peer, acks.by[0].after);
/// # Ok(()) }
/// ```
///
/// # Dropping and cancellation
///
/// If it was created from an [`Invalidate`](crate::Invalidate) and is dropped unfinished, the
/// invalidation still takes effect and only the wait is abandoned. Dropping it publishes nothing
/// if:
///
/// - [`cancel_on_drop`](crate::Invalidate::cancel_on_drop) was called on the invalidation, or
/// - [`check`](Self::check) returned an error.
///
/// # Errors
///
/// Awaiting it fails with an [`AckError`]. The invalidation has then been published, and is not
/// rolled back, unless the error is [`AckError::Publish`].
#[doc(alias("acknowledgement", "quorum"))]
#[must_use = "await it to wait for acknowledgements; dropping it does not cancel an invalidation"]
pub struct Acked<'a> {
    publish: Option<BoxFuture<'a, Result<(), PublishError>>>,
    /// Keeps `publish` from taking effect on drop after an error said that nothing was published.
    refusal: Refusal,
    mailbox: Arc<Mailbox>,
    time: TimeSource,
    quorum: Quorum,
    targets: Option<Arc<Targets>>,
    priority: Priority,
    timeout: Duration,
    /// Whether the timeout includes the time for which earlier records stay queued.
    includes_queue: bool,
    publishes_regardless: bool,
}

impl<'a> Acked<'a> {
    /// Creates a wait for all records published so far.
    pub(crate) fn new(registry: &Registry, peers: Option<usize>) -> Self {
        Self {
            publish: None,
            refusal: Refusal::default(),
            mailbox: Arc::clone(registry.mailbox()),
            time: registry.time(),
            quorum: Quorum { peers, zones: 0 },
            targets: None,
            priority: Priority::Normal,
            timeout: TIMEOUT_DEFAULT,
            includes_queue: false,
            publishes_regardless: false,
        }
    }

    /// Makes the wait run `publish` first, and count only acknowledgements from `targets`.
    pub(crate) fn with_publish(
        self,
        publish: BoxFuture<'a, Result<(), PublishError>>,
        refusal: Refusal,
        targets: Option<Arc<Targets>>,
        priority: Priority,
    ) -> Self {
        Self { publish: Some(publish), refusal, targets, priority, ..self }
    }

    /// Requires the acknowledgements to come from at least `zones` different zones.
    ///
    /// This applies in addition to the number of peers. A peer without a zone does not count
    /// towards it. The default is 0.
    pub const fn zones(mut self, zones: usize) -> Self {
        self.quorum.zones = zones;
        self
    }

    /// Sets how long to wait for acknowledgements. The default is 30 seconds, and values above one
    /// hour are treated as one hour.
    ///
    /// The timeout starts when the record gets its sequence number. On expiry the call fails with
    /// [`AckError::Unconfirmed`], which lists the missing peers. The record is not rolled back and
    /// is still delivered to them. A zero timeout fails with [`AckError::ZeroTimeout`].
    ///
    /// The same limit applies separately to the wait for capacity in the publish queue. If that
    /// expires, the call publishes no further keys. It fails with [`PublishError::Backpressure`] if
    /// it has published none, and otherwise with [`PublishError::Incomplete`].
    pub const fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Like [`timeout`](Self::timeout), but counts from the start of the wait.
    pub(crate) const fn total_timeout(mut self, timeout: Duration) -> Self {
        self.includes_queue = true;
        self.timeout(timeout)
    }

    /// Keeps the invalidation even if [`check`](Self::check) fails, so that dropping the builder
    /// still publishes it.
    pub const fn publish_regardless(mut self) -> Self {
        self.publishes_regardless = true;
        self
    }

    /// Checks that the live members can meet the requirement, without publishing anything.
    ///
    /// Call this before changing the source. If it returns an error, dropping the builder discards
    /// its invalidation. If it succeeds, [dropping](Acked) still invalidates.
    ///
    /// # Errors
    ///
    /// Returns [`AckError::TooFewPeers`], [`AckError::TooFewZones`] or [`AckError::ZeroTimeout`].
    pub fn check(&self) -> Result<(), AckError> {
        let result = self.check_quorum();
        if self.publishes_regardless { result } else { self.refusal.set_if_err(result) }
    }

    fn check_quorum(&self) -> Result<(), AckError> {
        if self.timeout.is_zero() {
            return Err(AckError::ZeroTimeout);
        }
        let (live, zones) = self.mailbox.ack_candidates(self.targets.as_deref());
        // A wait for all members needs at least one, unless the mesh is standalone.
        let required = self.quorum.peers.unwrap_or_else(|| usize::from(self.mailbox.has_loop()));
        if required > live {
            return Err(AckError::TooFewPeers { wanted: required, live });
        }
        if self.quorum.zones > zones.len() {
            let live = zones.iter().map(ToString::to_string).collect();
            return Err(AckError::TooFewZones { wanted: self.quorum.zones, live });
        }
        Ok(())
    }

    async fn run(self) -> Result<Acks, AckError> {
        let slot = self.check_quorum().and_then(|()| reserve_slot(&self.mailbox));
        let slot = slot.inspect_err(|_| self.mailbox.ack_log().count(AckResult::Refused));
        let Self { publish, refusal, mailbox, time, quorum, targets, priority, timeout, .. } = self;
        let timeout = timeout.min(TIMEOUT_MAX);
        let is_urgent = publish.is_some();
        if let Some(mut publish) = publish {
            match poll_immediate(&mut publish).await {
                Some(published) => published?,
                // The queue is full. Use the event loop's timer, which needs no async runtime.
                None => match select(publish, pin!(mailbox.sleep(&time, timeout))).await {
                    Either::Left((published, _)) => published?,
                    Either::Right((_, _publish)) => return Err(refusal.time_out().into()),
                },
            }
        }
        let slot = slot?;
        if !mailbox.has_loop() {
            return Ok(Acks::default()); // a standalone mesh has no other peers
        }
        let (reply, report) = oneshot::channel();
        let record = None;
        let deadline = self
            .includes_queue
            .then(|| weft_proto::time::Instant::from_nanos(time.now().as_nanos()) + timeout);
        let request = AckRequest {
            quorum,
            targets,
            record,
            priority,
            timeout,
            deadline,
            is_urgent,
            reply,
            slot,
        };
        if !mailbox.send(Request::Ack(request)) {
            return Err(AckError::Interrupted);
        }
        let report = woken(report).await.map_err(|_| AckError::Interrupted)?;
        let is_satisfied = report.is_satisfied;
        let (acks, missing) = report.into_acks();
        if is_satisfied { Ok(acks) } else { Err(AckError::Unconfirmed { acks, missing }) }
    }
}

/// Returns the peers that have and have not applied a record so far.
///
/// Fails with [`AckError::Interrupted`] if `boot` is not this peer's current generation, or with
/// [`AckError::TooMany`].
pub(crate) async fn query_acks(
    mailbox: &Mailbox,
    boot: u64,
    seq: u64,
) -> Result<(Acks, Vec<Missing>), AckError> {
    let slot = reserve_slot(mailbox)?;
    let (reply, report) = oneshot::channel();
    // An unreachable quorum with a zero timeout reports the current state immediately.
    let quorum = Quorum { peers: Some(usize::MAX), zones: 0 };
    let (record, timeout) = (Some((boot, Seq(seq))), Duration::ZERO);
    // High priority, so that the query does not wait for queued normal records.
    let (targets, priority, deadline, is_urgent) = (None, Priority::High, None, false);
    let request =
        AckRequest { quorum, targets, record, priority, timeout, deadline, is_urgent, reply, slot };
    if !mailbox.send(Request::Ack(request)) {
        return Err(AckError::Interrupted);
    }
    Ok(woken(report).await.map_err(|_| AckError::Interrupted)?.into_acks())
}

fn reserve_slot(mailbox: &Mailbox) -> Result<AckSlot, AckError> {
    mailbox.reserve_ack_slot().ok_or(AckError::TooMany { max: ACKS_MAX })
}

impl<'a> IntoFuture for Acked<'a> {
    type Output = Result<Acks, AckError>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}

impl fmt::Debug for Acked<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { quorum: wanted, timeout, .. } = self;
        f.debug_struct("Acked")
            .field("wanted", wanted)
            .field("timeout", timeout)
            .finish_non_exhaustive()
    }
}

impl AckReport {
    fn into_acks(self) -> (Acks, Vec<Missing>) {
        let ack = |(peer, zone, after): (PeerName, Label, Duration)| Ack {
            peer: peer.to_string(),
            zone: zone.to_string(),
            after,
        };
        let missed = |(peer, reach): (PeerName, Reach)| Missing {
            peer: peer.to_string(),
            is_live: reach != Reach::Down,
            is_link_cut: reach == Reach::LinkCut,
        };
        let acks =
            Acks { boot: self.boot, seq: self.seq, by: self.by.into_iter().map(ack).collect() };
        (acks, self.missing.into_iter().map(missed).collect())
    }
}

/// The acknowledgements received for a record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Acks {
    /// The generation of the publishing peer.
    #[doc(alias = "generation")]
    pub boot: u64,
    /// The sequence number up to which the peers have applied the publisher's stream.
    ///
    /// This is the record's own number, or a higher one if other records were published
    /// concurrently.
    pub seq: u64,
    /// The peers that have acknowledged the record, in order of arrival.
    pub by: Vec<Ack>,
}

/// One peer's acknowledgement of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Ack {
    /// The peer's name.
    pub peer: String,
    /// The peer's zone, or an empty string if it has none.
    pub zone: String,
    /// The time from when the record got its sequence number until the acknowledgement arrived.
    pub after: Duration,
}

/// A member that was live when the wait began but did not acknowledge in time.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Missing {
    /// The peer's name.
    pub peer: String,
    /// Whether the peer is still live. If so, it is slow or its acknowledgements are being lost.
    pub is_live: bool,
    /// Whether the peer answers other peers but not this one, so that the link between the two is
    /// at fault. Detecting that takes about a second, or up to five in a large mesh.
    pub is_link_cut: bool,
}

/// An error returned when waiting for acknowledgements.
///
/// An awaited invalidation has been published unless the error is [`Publish`](Self::Publish).
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum AckError {
    /// The invalidation could not be published. Nothing was changed, unless the error is
    /// [`PublishError::Incomplete`].
    #[error(transparent)]
    Publish(#[from] PublishError),
    /// Fewer other peers are live than must acknowledge.
    #[error("not enough live peers to acknowledge: {wanted} required, {live} live")]
    TooFewPeers {
        /// The number of acknowledgements required.
        wanted: usize,
        /// The number of other live peers. For a targeted invalidation, only targets count.
        live: usize,
    },
    /// The other live peers span fewer zones than required.
    #[error(
        "not enough zones to acknowledge: {wanted} required, {} with live peers [{}]",
        live.len(),
        live.join(", ")
    )]
    TooFewZones {
        /// The number of zones required.
        wanted: usize,
        /// The zones that have a live peer other than this one.
        live: Vec<String>,
    },
    /// The timeout is zero.
    #[error("the acknowledgement timeout must be greater than zero")]
    ZeroTimeout,
    /// The limit of 4,096 concurrent waits on this peer was reached.
    #[error("too many calls are waiting for acknowledgements (limit {max}); try again later")]
    TooMany {
        /// The maximum number of concurrent waits.
        max: usize,
    },
    /// The timeout expired before enough peers acknowledged.
    ///
    /// The record was published and applied on this peer. It is not rolled back, and delivery to
    /// the other peers continues.
    #[error(
        "published, but timed out waiting for acknowledgements: {} received; missing: {}",
        acks.by.len(),
        MissingList(missing)
    )]
    Unconfirmed {
        /// The acknowledgements that arrived in time.
        acks: Acks,
        /// The peers that did not acknowledge in time.
        missing: Vec<Missing>,
    },
    /// The record was published, but this peer left the mesh or had to change its name before
    /// enough peers acknowledged.
    #[error(
        "published, but this peer left the mesh or changed its name before enough peers \
         acknowledged"
    )]
    Interrupted,
}

/// Formats missing peers for an error message.
struct MissingList<'a>(&'a [Missing]);

impl fmt::Display for MissingList<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const SHOWN_MAX: usize = 8;
        for (index, missing) in self.0.iter().take(SHOWN_MAX).enumerate() {
            let comma = if index > 0 { ", " } else { "" };
            let cause = match missing {
                Missing { is_live: false, .. } => " (down)",
                Missing { is_link_cut: true, .. } => " (its link with this peer is cut)",
                _ => "",
            };
            write!(f, "{comma}{}{cause}", missing.peer)?;
        }
        match self.0.len().saturating_sub(SHOWN_MAX) {
            0 if self.0.is_empty() => f.write_str("no known peer"),
            0 => Ok(()),
            more => write!(f, " and {more} more"),
        }
    }
}
