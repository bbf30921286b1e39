//! [`SinkRunner`] and its builder.

use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::sync::watch;
use weft::Mesh;
use weft::status::Finding;

use super::driver::Driver;
use super::item::Item;
use super::rules::{OnGap, Rules};
use super::set_aside::FailingKey;
use super::shared::STATE_NAMESPACE;
use super::status::{Monitor, SinkStatus};
use super::target::{Accepts, DynSink, Sink};
use crate::BrokerError;

const NAME_BYTES_MAX: usize = 64;
/// The saved cursor lags by this delay, and must stay well within the hour that the log covers.
const SECOND_DELETE_MAX: Duration = Duration::from_secs(600);

/// Forwards the changes of a namespace to a [`Sink`], on the thread `weft-sink`.
///
/// Peers that start a runner with the same name and namespace are its candidates. The oldest live
/// one delivers, and saves its position in the replicated namespace `weft.sinks`. When it stops or
/// dies, the next one continues from there. Writers never wait for a sink, and need no setting
/// for it: the runner [requests](Mesh::request_keys) their keys.
///
/// Start candidates with [`fetch_log`](weft::MeshBuilder::fetch_log), so that they can deliver the
/// records of a time when none was running.
///
/// Clones share one runner. It keeps its peer in the mesh, and ends when [`stop`](Self::stop) is
/// called, the last clone is dropped or the peer leaves.
///
/// Retries back off from 100 ms to 5 seconds, and waiting changes of one key merge. The built-in
/// sinks time out after 5 seconds, or 10 for S3 and HTTP. The runner reconnects every ten seconds
/// to follow a changed address, and saves its position at most twice a second. Without `fetch_log`,
/// a restarted candidate recovers only streams of up to 4,096 records. A runner whose target is
/// down keeps retrying, and does not hand over.
///
/// ```no_run
/// use weft_broker::sink::{Sink, SinkRunner};
///
/// # async fn example(mesh: weft::Mesh, sink: impl Sink) -> Result<(), weft_broker::BrokerError> {
/// let runner = SinkRunner::builder("cdn", "pages", sink).start(&mesh).await?;
/// println!("{} keys purged", runner.status().delivered);
/// runner.stop().await;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use = "the runner stops when it is dropped"]
pub struct SinkRunner {
    pub(super) monitor: Arc<Monitor>,
    stop: watch::Sender<bool>,
}

/// Configures a [`SinkRunner`].
#[derive(Debug)]
#[must_use = "the runner does not run until you call `start`"]
pub struct SinkBuilder {
    name: String,
    sink: DynSink,
    pub(super) rules: Rules,
}

impl SinkRunner {
    /// Returns a builder for a runner that forwards `namespace` to `sink`.
    ///
    /// `name` identifies the sink in the mesh, so give each target its own. It has 1 to 64 ASCII
    /// letters, digits, `.`, `-` or `_`.
    pub fn builder(
        name: impl Into<String>,
        namespace: impl Into<String>,
        sink: impl Sink,
    ) -> SinkBuilder {
        let (namespace, on_gap) = (namespace.into(), OnGap::default());
        let rules = Rules {
            namespace,
            sink: sink.info(),
            on_gap,
            second_delete: None,
            directory: None,
            bug: None,
        };
        SinkBuilder { name: name.into(), sink: DynSink::new(sink), rules }
    }

    /// Returns the current state and counters.
    #[must_use]
    pub fn status(&self) -> SinkStatus {
        self.monitor.status()
    }

    /// Returns the conditions that need an operator's attention.
    /// `docs/operations/diagnostics.md` lists them.
    #[must_use]
    pub fn findings(&self) -> Vec<Finding> {
        self.monitor.findings()
    }

    /// Returns the keys and prefixes that keep failing while the target accepts others. They are
    /// retried separately, and every candidate knows them.
    ///
    /// Their retries back off to a minute, or longer if many are slow to fail. The list holds
    /// 10,000 items or 8 MiB. Beyond that, a key is refused after its third failure.
    #[must_use]
    pub fn set_aside(&self) -> Vec<FailingKey> {
        let describe = |(item, reason): (&Item, &str)| FailingKey {
            key: item.name().to_vec(),
            is_prefix: item.is_prefix(),
            reason: reason.to_owned(),
        };
        self.monitor.backlog.with(|machine, _| machine.set_aside.failing().map(describe).collect())
    }

    /// Makes this candidate try everything that is [set aside](Self::set_aside) now, without
    /// waiting for the results.
    pub fn retry(&self) {
        self.monitor.backlog.update(|machine, _| machine.set_aside.retry());
    }

    /// Gives up a key or prefix that is set aside or pending, so the target may keep its entry. A
    /// later invalidation of it is delivered as usual. Returns `false` if it was not waiting.
    pub fn skip(&self, key: impl AsRef<[u8]>) -> bool {
        let key = key.as_ref();
        self.monitor.backlog.update(|machine, _| machine.skip(key)) > 0
    }

    /// Ends the findings `sink_gap` and `sink_refused` on all candidates, and returns their number.
    /// Call it after clearing the target.
    pub fn dismiss(&self) -> usize {
        self.monitor.dismiss_losses()
    }

    /// Keeps delivering for up to two seconds, saves its state and hands over to the next candidate.
    /// Call this before [`Mesh::leave`], and check [`SinkStatus::abandoned`] afterwards.
    pub async fn stop(&self) {
        self.stop.send_replace(true);
        self.stop.closed().await;
    }
}

impl SinkBuilder {
    /// Sets the response to changes whose keys are unknown. Defaults to [`OnGap::Alert`].
    ///
    /// [`OnGap::Clear`] also clears the prefix whenever there is no saved cursor, which includes
    /// the first start.
    pub const fn on_gap(mut self, on_gap: OnGap) -> Self {
        self.rules.on_gap = on_gap;
        self
    }

    /// Repeats each deletion after `delay`, which is at most ten minutes. Disabled by default and
    /// by a delay of zero.
    ///
    /// A reader that loaded a value before a write can store it in the target after the first
    /// deletion. Choose a delay longer than such a load.
    ///
    /// Waiting keys count towards the backlog. The cursor is saved only after the second deletion,
    /// so a successor repeats both.
    pub fn second_delete(mut self, delay: Duration) -> Self {
        self.rules.second_delete = Some(delay).filter(|delay| !delay.is_zero());
        self
    }

    /// Keeps the backlog in the file `NAME.sink` in `directory`, which no other candidate may use.
    /// None by default.
    ///
    /// After a restart of all candidates, the runner then delivers what was waiting and reports a
    /// gap. Without a directory, it can tell that from its first start only if an agent
    /// remembers the sink, or the log still has its cursor.
    ///
    /// The file is written at exit and every five seconds, or less often for a large backlog. An
    /// unusable one is renamed to `NAME.sink.invalid`.
    pub fn directory(mut self, directory: impl Into<PathBuf>) -> Self {
        self.rules.directory = Some(directory.into());
        self
    }

    /// Checks the settings that do not depend on the mesh.
    ///
    /// # Errors
    ///
    /// Returns an error if the name is invalid, or if the sink does not support a setting.
    pub fn check(&self) -> Result<(), BrokerError> {
        let Rules { namespace, sink, on_gap, second_delete, .. } = &self.rules;
        let is_valid = |c: char| c.is_ascii_alphanumeric() || ".-_".contains(c);
        let clears = *on_gap == OnGap::Clear;
        Err(self.error(
            if !(1..=NAME_BYTES_MAX).contains(&self.name.len()) || !self.name.chars().all(is_valid)
            {
                "the name is invalid; use 1 to 64 ASCII letters, digits, `.`, `-` or `_`"
            } else if namespace == STATE_NAMESPACE {
                "the namespace holds the state of the sinks; choose another"
            } else if clears && sink.accepts != Accepts::KeysAndPrefixes {
                "the target cannot delete by prefix; set `on_gap` to `alert`"
            } else if clears && sink.prefix.is_empty() {
                "a gap would clear the whole target; set a prefix, or set `on_gap` to `alert`"
            } else if second_delete.is_some() && sink.accepts == Accepts::Events {
                "an event sink deletes nothing; remove `second_delete`"
            } else if *second_delete > Some(SECOND_DELETE_MAX) {
                "`second_delete` is too long; use at most ten minutes"
            } else if sink.batch_items_max == 0 {
                "`batch_items_max` is 0; use at least 1"
            } else {
                return Ok(());
            },
        ))
    }

    /// Starts the runner. This waits neither for the target nor for the election.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`check`](Self::check), and an error if the namespace is invalid, the
    /// mesh is standalone or has stopped, or the thread cannot be started.
    pub async fn start(self, mesh: &Mesh) -> Result<SinkRunner, BrokerError> {
        self.check()?;
        mesh.refresh().await;
        if mesh.members().is_empty() || !mesh.is_running() {
            return Err(self.error("the mesh is standalone or has stopped; use a running peer"));
        }
        let key_request = mesh.request_keys(&self.rules.namespace);
        let key_request = key_request.map_err(|error| self.error(&error.to_string()))?;

        let Self { name, sink, rules } = self;
        let monitor = Arc::new(Monitor::new(name, rules, mesh.runtime().clone()));
        let (sender, stop) = watch::channel(false);
        let runner = SinkRunner { monitor: Arc::clone(&monitor), stop: sender };
        let driver = Driver { mesh: mesh.clone(), sink, monitor, key_request, stop };
        if mesh.runtime().is_simulated() {
            mesh.runtime().spawn(run(driver));
        } else {
            start_thread(driver).map_err(|error| {
                BrokerError::unavailable(format_args!("cannot start the sink's thread: {error}"))
            })?;
        }
        Ok(runner)
    }

    fn error(&self, problem: &str) -> BrokerError {
        BrokerError::misconfigured(format_args!("cannot start sink {:?}: {problem}", self.name))
    }
}

fn start_thread(driver: Driver) -> std::io::Result<()> {
    let thread = std::thread::Builder::new().name("weft-sink".to_owned());
    let run = move || match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => {
            runtime.block_on(run(driver));
            // Blocking requests of the sink end by their own timeouts.
            runtime.shutdown_background();
        }
        Err(error) => driver.monitor.record_failure(&error.to_string()),
    };
    thread.spawn(run).map(drop)
}

async fn run(driver: Driver) {
    // `SinkRunner::stop` returns when the last receiver is dropped.
    let (monitor, _running) = (Arc::clone(&driver.monitor), driver.stop.clone());
    let result = AssertUnwindSafe(driver.run()).catch_unwind().await;
    let panicked = |_| Some("the runner panicked".to_owned());
    if let Some(cause) =
        result.map_or_else(panicked, |result| result.err().map(|it| it.to_string()))
    {
        monitor.record_failure(&cause);
    }
    monitor.set_active(false);
    monitor.set_elected(None);
}
