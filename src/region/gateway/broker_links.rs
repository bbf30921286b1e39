//! Links over a broker: discovery, dialling and accepting.
//!
//! Every gateway announces the links that it wants. Of two regions, the one whose name sorts first
//! dials each gateway that announces the opposite link, and dials again at the next announcement
//! after a connection has ended. Announcements are not authenticated; only the handshake is.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

use super::links::{DOWN_WARN_AFTER, HANDSHAKE_TIMEOUT, HANDSHAKES_MAX, REFUSED};
use super::{GatewayError, Inner};
use crate::broker::{DynBroker, Mailbox};
use crate::log;
use crate::region::channel::{accept, dial};
use crate::region::pipe::SILENCE_TIMEOUT;
use crate::region::port::{Event, Port};
use crate::runtime::streams::Stream;
use crate::view::BrokerStatus;

/// The interval of announcements, and thus the longest wait before a link is dialled again.
const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a refused handshake, and between warnings of refusals.
const REFUSAL_PAUSE: Duration = Duration::from_secs(3);

/// A gateway's connection to a broker, and the regions that it looks for there.
pub(super) struct BrokerLinks {
    port: Arc<Port>,
    /// When each region last announced its link to this one.
    announced_at: Mutex<BTreeMap<String, Option<Instant>>>,
    /// Whether the gateway also accepts TCP connections, which a silent region may be using.
    listens: bool,
}

impl BrokerLinks {
    pub(super) async fn connect(
        (broker, starts_during_outage): (DynBroker, bool),
        cluster: &str,
        regions: Vec<String>,
        listens: bool,
    ) -> Result<Arc<Self>, GatewayError> {
        let address = broker.address.clone();
        let port = Port::connect(broker, cluster, starts_during_outage).await;
        let port = Arc::new(port.map_err(|error| GatewayError::Broker { address, error })?);
        let announced_at = Mutex::new(regions.into_iter().map(|region| (region, None)).collect());
        Ok(Arc::new(Self { port, announced_at, listens }))
    }

    pub(super) fn status(&self) -> BrokerStatus {
        self.port.status()
    }

    /// Explains why `region` is not connected. Returns `None` if it does not use the broker.
    pub(super) fn trouble(&self, region: &str, dial_error: Option<&String>) -> Option<String> {
        let announced_at = *self.announced_at().get(region)?;
        if let BrokerStatus { connected: false, address, error, .. } = self.status() {
            let cause = error.unwrap_or_default();
            return Some(format!("disconnected from the broker {address}: {cause}"));
        }
        let trouble = match announced_at {
            Some(at) if at.elapsed() < SILENCE_TIMEOUT => dial_error.map_or(
                "its gateways are on the broker, but no handshake has succeeded; check the link key",
                String::as_str,
            ),
            None if self.listens => return None,
            _ => {
                "none of its gateways announces a link to this region on the broker; check their \
                 broker, cluster name and links"
            }
        };
        Some(trouble.to_owned())
    }

    /// Records an announcement. Returns `false` if `region` is not linked over the broker.
    fn record_announcement(&self, region: &str) -> bool {
        self.announced_at().get_mut(region).map(|at| *at = Some(Instant::now())).is_some()
    }

    fn announced_at(&self) -> MutexGuard<'_, BTreeMap<String, Option<Instant>>> {
        self.announced_at.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The task of one pipe, from its handshake to the end of its session.
struct Attempt {
    /// The remote gateway and its region, if this gateway dialled.
    dialled: Option<(Mailbox, String)>,
    is_authenticated: Arc<AtomicBool>,
    task: AbortHandle,
}

/// The tasks of all pipes. A task returns the error with which it refused a handshake.
#[derive(Default)]
struct Attempts {
    tasks: JoinSet<Option<io::Error>>,
    /// Oldest first.
    running: VecDeque<Attempt>,
}

impl Attempts {
    fn is_dialling(&self, target: &(Mailbox, String)) -> bool {
        let mut running = self.running.iter().filter(|attempt| !attempt.task.is_finished());
        running.any(|attempt| attempt.dialled.as_ref() == Some(target))
    }

    /// Spawns a task. At [`HANDSHAKES_MAX`] unauthenticated ones, aborts the oldest of them.
    fn spawn<F: Future<Output = Option<io::Error>> + Send + 'static>(
        &mut self,
        dialled: Option<(Mailbox, String)>,
        run: impl FnOnce(Arc<AtomicBool>) -> F,
    ) {
        self.running.retain(|attempt| !attempt.task.is_finished());
        let is_pending = |attempt: &Attempt| !attempt.is_authenticated.load(Relaxed);
        if self.running.iter().filter(|attempt| is_pending(attempt)).count() >= HANDSHAKES_MAX
            && let Some(index) = self.running.iter().position(is_pending)
            && let Some(oldest) = self.running.remove(index)
        {
            oldest.task.abort();
        }
        let is_authenticated = Arc::new(AtomicBool::new(false));
        let task = self.tasks.spawn(run(Arc::clone(&is_authenticated)));
        self.running.push_back(Attempt { dialled, is_authenticated, task });
    }
}

impl Inner {
    /// Announces, dials and accepts links until the mesh stops.
    pub(super) async fn run_broker_links(self: Arc<Self>, links: Arc<BrokerLinks>) {
        let (port, local) = (&links.port, self.region.as_str());
        let regions: Vec<String> = links.announced_at().keys().cloned().collect();
        let mut warn_at = vec![Some(Instant::now() + DOWN_WARN_AFTER); regions.len()];
        let (mut attempts, mut quiet_until) = (Attempts::default(), Instant::now());
        let mut ticks = interval(ANNOUNCE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while self.mesh.is_running() {
            let event = tokio::select! {
                biased;
                _ = ticks.tick() => {
                    port.tick();
                    for (region, warn_at) in regions.iter().zip(&mut warn_at) {
                        port.announce(local, region);
                        self.warn_if_down(&links, region, warn_at);
                    }
                    continue;
                }
                Some(result) = attempts.tasks.join_next() => {
                    if let Ok(Some(error)) = result && Instant::now() >= quiet_until {
                        quiet_until = Instant::now() + REFUSAL_PAUSE;
                        let error = error.to_string();
                        log::warn!(error, "refused a gateway connection over the broker");
                    }
                    continue;
                }
                event = port.next_event() => event,
            };
            let inner = Arc::clone(&self);
            match event {
                Event::Opened(stream) => attempts.spawn(None, |is_authenticated| async move {
                    inner.accept_pipe(stream, &is_authenticated).await.err()
                }),
                Event::Announced { peer, from, to } => {
                    let dials =
                        to == local && links.record_announcement(&from) && local < from.as_str();
                    let target = (peer, from.clone());
                    if dials
                        && !attempts.is_dialling(&target)
                        && let Some(stream) = port.open(peer)
                    {
                        attempts.spawn(Some(target), |is_authenticated| async move {
                            inner.dial_pipe(stream, from, &is_authenticated).await;
                            None
                        });
                    }
                }
            }
        }
    }

    /// Logs one warning per outage of a link. `warn_at` is `None` once it has been logged.
    fn warn_if_down(&self, links: &BrokerLinks, region: &str, warn_at: &mut Option<Instant>) {
        if self.sessions().values().any(|session| session.region.as_str() == region) {
            *warn_at = Some(Instant::now() + DOWN_WARN_AFTER);
        } else if warn_at.take_if(|at| *at <= Instant::now()).is_some() {
            let why = links.trouble(region, self.dial_errors().get(region));
            if let Some(why) = why {
                let region = region.to_owned();
                log::warn!(region, why, "no link to remote gateway; retrying");
            }
        }
    }

    /// Serves a pipe that a remote gateway has opened. Fails if this gateway refuses the handshake.
    async fn accept_pipe(
        self: Arc<Self>,
        stream: Stream,
        is_authenticated: &AtomicBool,
    ) -> io::Result<()> {
        let key_of = |region: &str| self.keys.get(region).cloned();
        let accepted = async {
            let (region, sender, mut receiver) = accept(
                &self.runtime,
                stream,
                self.mesh.common_name(),
                self.region.as_str(),
                key_of,
            )
            .await?;
            // Every subscriber of the broker can replay a handshake.
            receiver.decrypt_message().await?;
            io::Result::Ok((region, sender, receiver))
        };
        let accepted = timeout(HANDSHAKE_TIMEOUT, accepted).await;
        match accepted {
            Ok(Ok((region, sender, receiver))) => {
                is_authenticated.store(true, Relaxed);
                // The dialling side reports why a session ended.
                let _ = self.serve(&region, sender, receiver).await;
                Ok(())
            }
            Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidData => Err(error),
            // A repeated `Open` creates a pipe that has no remote end.
            Ok(Err(_)) | Err(_) => Ok(()),
        }
    }

    /// Serves a pipe that this gateway has opened, and records why it ended.
    async fn dial_pipe(
        self: Arc<Self>,
        stream: Stream,
        region: String,
        is_authenticated: &AtomicBool,
    ) {
        let Some(key) = self.keys.get(&region) else { return };
        let dialled = dial(
            &self.runtime,
            stream,
            self.mesh.common_name(),
            (self.region.as_str(), &region),
            key,
        );
        let dialled = timeout(HANDSHAKE_TIMEOUT, dialled).await;
        let (why, pause) = match dialled {
            Ok(Ok((sender, receiver))) => {
                is_authenticated.store(true, Relaxed);
                let result = Arc::clone(&self).serve(&region, sender, receiver).await;
                let closed = |()| "connection closed".to_owned();
                (result.map_or_else(|error| error.to_string(), closed), Duration::ZERO)
            }
            Ok(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                (REFUSED.to_owned(), REFUSAL_PAUSE)
            }
            Ok(Err(error)) => (error.to_string(), Duration::ZERO),
            Err(_) => ("the handshake through the broker timed out".to_owned(), Duration::ZERO),
        };
        self.dial_errors().insert(region, why);
        sleep(pause).await;
    }
}
