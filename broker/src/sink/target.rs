//! The [`Sink`] trait, and the batches that a runner passes to it.

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::event::Event;
use crate::BrokerError;

/// An external system that receives the changes of a namespace.
///
/// A [`SinkRunner`](super::SinkRunner) calls [`deliver`](Self::deliver) with one batch at a time, on
/// its own thread and tokio runtime. The runner owns retries and backoff, so a sink connects on
/// first use, makes one attempt, and drops its connection after an error.
pub trait Sink: Send + 'static {
    /// Describes the sink. The runner calls this once.
    fn info(&self) -> SinkInfo;

    /// Applies a batch to the target. Applying it twice must be harmless.
    ///
    /// `Ok` means that the target has applied every item that was not [refused](Receipt::refuse).
    /// The future must not block its thread, and should give each request a timeout. The runner
    /// drops it when it stops, and after two minutes, or an hour for a [`Batch::Prefix`].
    ///
    /// # Errors
    ///
    /// After any error, transient or not, the runner retries the items that `receipt` does not
    /// accept or refuse. It finds a key that fails by itself in smaller and smaller batches, unless
    /// the sink [names](Receipt::fail) it. The message appears in status and logs, so it must not
    /// contain a secret.
    fn deliver(
        &mut self,
        batch: &Batch,
        receipt: &mut Receipt,
    ) -> impl Future<Output = Result<(), BrokerError>> + Send;

    /// Returns a sink for the same target that has no connection yet. Defaults to `None`.
    ///
    /// The runner delivers prefixes and retries through duplicates, so that they do not delay the
    /// keys. It also replaces each sink every ten seconds, to follow an address that has moved.
    fn duplicate(&self) -> Option<DynSink> {
        None
    }

    /// Identifies the server that a new connection reaches. Defaults to `None`.
    ///
    /// The runner calls this on a [duplicate](Self::duplicate) for a minute after each delivery with
    /// a [server](Receipt::server), and repeats the delivery if the result differs.
    ///
    /// # Errors
    ///
    /// Returns an error if the target is unreachable. The runner asks again later.
    fn current_server(
        &mut self,
    ) -> impl Future<Output = Result<Option<String>, BrokerError>> + Send {
        async { Ok(None) }
    }
}

/// The batches that a sink accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Accepts {
    /// Only [`Batch::Keys`]. Prefix invalidations are gaps.
    Keys,
    /// [`Batch::Keys`] and [`Batch::Prefix`].
    KeysAndPrefixes,
    /// Only [`Batch::Events`].
    Events,
}

/// The description of a [`Sink`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SinkInfo {
    /// The target's address for status and logs, without secrets.
    pub target: String,
    /// The batches that the sink accepts.
    pub accepts: Accepts,
    /// The text that the runner puts before every key and prefix. Event sinks have none.
    pub prefix: String,
    /// The maximum number of items in a batch.
    pub batch_items_max: usize,
    /// Whether the sink also accepts [`Batch::Prefixes`].
    pub batches_prefixes: bool,
    /// A digest of the parts of the address that `target` omits because they can hold secrets.
    pub(super) route: Option<u16>,
}

impl SinkInfo {
    /// Describes a sink with no prefix and batches of up to 1,000 items.
    pub fn new(target: impl Display, accepts: Accepts) -> Self {
        Self {
            target: target.to_string(),
            accepts,
            prefix: String::new(),
            batch_items_max: 1_000,
            batches_prefixes: false,
            route: None,
        }
    }

    /// Sets the text that the runner puts before every key and prefix.
    #[must_use]
    pub fn prefix(self, prefix: impl Into<String>) -> Self {
        Self { prefix: prefix.into(), ..self }
    }

    /// Declares that the sink accepts [`Batch::Prefixes`], because prefixes can share a scan.
    #[must_use]
    pub fn batches_prefixes(self) -> Self {
        Self { batches_prefixes: true, ..self }
    }

    /// Sets the maximum number of items in a batch. Zero counts as 1.
    #[must_use]
    pub fn batch_items_max(self, items: usize) -> Self {
        Self { batch_items_max: items.max(1), ..self }
    }
}

/// One delivery to a [`Sink`]. It has at least one item, and about 1 MiB of keys at most.
///
/// Keys and prefixes already start with [`SinkInfo::prefix`]. They are arbitrary bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Batch {
    /// Delete these keys, in any order. They are distinct. A missing key is not an error.
    Keys(Vec<Vec<u8>>),
    /// Delete every key that starts with these bytes, which are never empty. This is one item.
    Prefix(Vec<u8>),
    /// Append these events in order.
    Events(Vec<Event>),
    /// Delete several prefixes. A sink gets this only with [`SinkInfo::batches_prefixes`].
    Prefixes(Vec<Vec<u8>>),
}

impl Batch {
    pub(super) const fn len(&self) -> usize {
        match self {
            Self::Keys(items) | Self::Prefixes(items) => items.len(),
            Self::Prefix(_) => 1,
            Self::Events(events) => events.len(),
        }
    }

    pub(super) fn prefixes(&self) -> &[Vec<u8>] {
        match self {
            Self::Prefix(prefix) => std::slice::from_ref(prefix),
            Self::Prefixes(prefixes) => prefixes,
            Self::Keys(_) | Self::Events(_) => &[],
        }
    }

    /// Returns the error for a batch that contradicts the sink's [`SinkInfo::accepts`].
    #[cfg(any(feature = "memcached", feature = "nats", feature = "redis", feature = "s3"))]
    pub(super) fn unsupported(&self) -> BrokerError {
        let items = match self {
            Self::Keys(_) => "keys",
            Self::Prefix(_) | Self::Prefixes(_) => "prefixes",
            Self::Events(_) => "events",
        };
        BrokerError::misconfigured(format_args!("this sink does not accept {items}; use another"))
    }
}

/// The outcome of single items of a [`Batch`], which are identified by their index.
#[derive(Debug, Default)]
pub struct Receipt {
    pub(super) items: BTreeMap<usize, Verdict>,
    pub(super) retry_after: Option<Duration>,
    pub(super) server: Option<String>,
    /// Whether some of the target's servers have applied the batch.
    pub(super) is_partial: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Accepted,
    Refused(String),
    Failed(BrokerError),
}

impl Receipt {
    /// Records that the target has applied an item, so that it is not retried if the batch fails.
    /// Calling this is optional.
    pub fn accept(&mut self, index: usize) {
        self.items.insert(index, Verdict::Accepted);
    }

    /// Records that the target can never apply an item, such as a key that is too long for it. The
    /// runner counts and reports the item, and does not retry it.
    ///
    /// A problem that affects every item, such as a wrong password, is an error instead.
    pub fn refuse(&mut self, index: usize, reason: impl Display) {
        self.items.insert(index, Verdict::Refused(reason.to_string()));
    }

    /// Records that the request for one item has failed. Calling this is optional.
    ///
    /// The runner [sets the item aside](super::SinkRunner::set_aside) once the target has accepted
    /// a later one, or at once if `error` is not transient. Events are retried in order instead.
    pub fn fail(&mut self, index: usize, error: BrokerError) {
        self.items.insert(index, Verdict::Failed(error));
    }

    /// Records which server applies the batch, as [`Sink::current_server`] would identify it.
    pub fn server(&mut self, server: impl Into<String>) {
        self.server = Some(server.into());
    }

    /// Asks the runner to wait at least `delay` before it retries. The limit is one minute.
    pub fn retry_after(&mut self, delay: Duration) {
        self.retry_after = self.retry_after.max(Some(delay));
    }

    /// Returns the index of each refused item, with the reason.
    pub fn refused(&self) -> impl Iterator<Item = (usize, &str)> {
        self.items.iter().filter_map(|(index, verdict)| match verdict {
            Verdict::Refused(reason) => Some((*index, &**reason)),
            _ => None,
        })
    }
}

/// A [`Sink`] whose type is chosen at run time.
pub struct DynSink(Box<dyn ErasedSink>);

type Delivery<'a> = BoxFuture<'a, Result<(), BrokerError>>;

trait ErasedSink: Send {
    fn erased_info(&self) -> SinkInfo;
    fn erased_duplicate(&self) -> Option<DynSink>;
    fn erased_server(&mut self) -> BoxFuture<'_, Result<Option<String>, BrokerError>>;
    fn erased_deliver<'a>(&'a mut self, batch: &'a Batch, receipt: &'a mut Receipt)
    -> Delivery<'a>;
}

impl<S: Sink> ErasedSink for S {
    fn erased_info(&self) -> SinkInfo {
        self.info()
    }

    fn erased_duplicate(&self) -> Option<DynSink> {
        self.duplicate()
    }

    fn erased_server(&mut self) -> BoxFuture<'_, Result<Option<String>, BrokerError>> {
        Box::pin(self.current_server())
    }

    fn erased_deliver<'a>(
        &'a mut self,
        batch: &'a Batch,
        receipt: &'a mut Receipt,
    ) -> Delivery<'a> {
        Box::pin(self.deliver(batch, receipt))
    }
}

impl DynSink {
    /// Boxes `sink`.
    pub fn new(sink: impl Sink) -> Self {
        Self(Box::new(sink))
    }
}

impl Sink for DynSink {
    fn info(&self) -> SinkInfo {
        self.0.erased_info()
    }

    async fn deliver(&mut self, batch: &Batch, receipt: &mut Receipt) -> Result<(), BrokerError> {
        self.0.erased_deliver(batch, receipt).await
    }

    fn duplicate(&self) -> Option<DynSink> {
        self.0.erased_duplicate()
    }

    async fn current_server(&mut self) -> Result<Option<String>, BrokerError> {
        self.0.erased_server().await
    }
}

impl fmt::Debug for DynSink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("DynSink").field(&self.info().target).finish()
    }
}
