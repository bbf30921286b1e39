//! Peer startup: opens the sockets, creates the node's identity and starts the threads.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use arc_swap::ArcSwap;
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc, oneshot};
use weft_proto::event::{NodeConfig, Reach};
use weft_proto::id::Boot;
use weft_proto::node::Node;
use weft_proto::wire::seal::Suite;

use super::event_loop::EventLoop;
use super::interfaces::Interfaces;
use super::seeds::Resolver;
use super::sockets::Sockets;
use super::{Command, Settings, Shared, StartError, now, random_bytes};
use crate::directory::{Directory, DirectoryConfig};
use crate::log;
use crate::net::{self, MulticastError, MulticastPort, PortOptions, UdpPort, Waker};
use crate::publish::PublishQueue;
use crate::replicated::Spaces;
use crate::view::View;
use crate::watch::Channel;

/// Entry point of the event loop thread.
pub(super) fn thread_main(
    settings: Settings,
    spaces: Arc<Spaces>,
    commands: mpsc::Receiver<Command>,
    started: oneshot::Sender<Result<Arc<Shared>, StartError>>,
) {
    let opened = start_tasks().and_then(|(tasks, stop)| {
        let _inside = tasks.enter();
        EventLoop::open(settings, spaces, commands).map(|event_loop| (event_loop, stop))
    });
    let (event_loop, stop) = match opened {
        Ok(opened) => opened,
        Err(error) => {
            // Sending fails only if the caller has stopped waiting.
            let _ = started.send(Err(error));
            return;
        }
    };
    let shared = event_loop.shared();
    if started.send(Ok(Arc::clone(&shared))).is_ok() {
        // If the task thread has already exited, there is nothing left to stop.
        let _ = stop.send(event_loop.run());
    } else {
        // The caller cancelled the start. Shut down explicitly, so that no failure is reported.
        shared.end();
    }
}

/// Starts the thread and runtime for slow, infrequent work: metadata gossip and seed resolution.
///
/// The thread exits after it has received and stopped both tasks, or when the sender is dropped.
fn start_tasks() -> Result<(Handle, oneshot::Sender<(Directory, Resolver)>), StartError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    let runtime = runtime.map_err(StartError::Thread)?;
    let handle = runtime.handle().clone();
    let (stop, stopped) = oneshot::channel::<(Directory, Resolver)>();
    let serve = async {
        if let Ok((directory, resolver)) = stopped.await {
            directory.shutdown().await;
            resolver.stop().await;
        }
    };
    let thread = std::thread::Builder::new().name("weft-tasks".to_owned());
    // chitchat calls the `tracing` subscriber directly, so its events are suppressed. The important
    // ones are covered by Weft's own warning and metrics.
    thread.spawn(move || log::unheard(|| runtime.block_on(serve))).map_err(StartError::Thread)?;
    Ok((handle, stop))
}

/// Returns the address families that a socket bound to `bind` can send to.
const fn reach(bind: SocketAddr) -> Reach {
    match bind {
        bind if net::is_dual_stack(bind) => Reach::All,
        SocketAddr::V4(_) => Reach::Ipv4,
        SocketAddr::V6(_) => Reach::Ipv6,
    }
}

/// Selects the faster cipher for this CPU. Every peer can decrypt both.
fn suite() -> Suite {
    #[cfg(target_arch = "x86_64")]
    // The features that the `aes` and `polyval` crates require for hardware acceleration.
    let has_aes = is_x86_feature_detected!("aes")
        && is_x86_feature_detected!("pclmulqdq")
        && is_x86_feature_detected!("avx");
    #[cfg(target_arch = "aarch64")]
    let has_aes = std::arch::is_aarch64_feature_detected!("aes")
        && std::arch::is_aarch64_feature_detected!("pmull");
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    let has_aes = false;
    if has_aes { Suite::Aes256Gcm } else { Suite::ChaCha20Poly1305 }
}

/// Returns the interfaces to use for multicast, or an empty list to use all of them.
fn multicast_names(settings: &Settings) -> Vec<String> {
    let named = settings.multicast.as_ref().map(|multicast| multicast.interfaces.clone());
    match named.unwrap_or_default() {
        // Packets from a loopback address never leave the host.
        none if none.is_empty() && settings.bind.ip().is_loopback() => {
            vec![settings.bind.ip().to_string()]
        }
        names => names,
    }
}

/// Joins the multicast group, if one is configured.
///
/// A configuration mistake is an error. An operating system failure is only a warning, and
/// discovery then relies on seeds.
fn join_multicast(
    settings: &Settings,
    names: &[String],
    options: &PortOptions,
    warnings: &mut Vec<String>,
) -> Result<Option<MulticastPort>, StartError> {
    let Some(multicast) = &settings.multicast else { return Ok(None) };
    match MulticastPort::join(multicast.group, names, options) {
        Ok(port) => Ok(Some(port)),
        Err(
            error @ (MulticastError::NotAGroup { .. } | MulticastError::UnknownInterface { .. }),
        ) => Err(error.into()),
        Err(error) => {
            let warning = format!("multicast is disabled, so discovery relies on seeds: {error}");
            warnings.push(warning.clone());
            log::warn!("{warning}");
            Ok(None)
        }
    }
}

impl EventLoop {
    fn open(
        settings: Settings,
        spaces: Arc<Spaces>,
        commands: mpsc::Receiver<Command>,
    ) -> Result<Self, StartError> {
        let options = PortOptions {
            recv_buffer: settings.socket_buffer,
            send_buffer: settings.socket_buffer,
            portable: settings.portable,
            ..PortOptions::default()
        };
        let port = UdpPort::bind(settings.bind, options.clone())?;
        let addr = match settings.advertise {
            Some(addr) if addr.port() == 0 => SocketAddr::new(addr.ip(), port.local_addr().port()),
            Some(addr) => addr,
            None => net::advertise_for(port.local_addr())?,
        };
        let mut warnings = Vec::new();
        let names = multicast_names(&settings);
        let multicast = join_multicast(&settings, &names, &options, &mut warnings)?;
        let granted = port.buffers();
        if granted.recv_granted < granted.recv_asked {
            let (asked, got) = (granted.recv_asked, granted.recv_granted);
            let warning = format!(
                "the socket receive buffer is {got} bytes, less than the {asked} requested: large \
                 bursts will be dropped and need repair; on Linux, raise net.core.rmem_max"
            );
            warnings.push(warning.clone());
            log::info!("{warning}");
        }
        let start = now();
        let config = NodeConfig {
            addr,
            boot: Boot(start.wall.as_micros()),
            reach: reach(settings.bind),
            sender: random_bytes()?,
            suite: suite(),
            seed: u64::from_le_bytes(random_bytes()?),
            socket_buffer: u32::try_from(granted.recv_granted).unwrap_or(u32::MAX),
            multicast: multicast.is_some(),
            ..settings.node.clone()
        };
        let node = Node::new(config, start);

        let wake = Arc::new(Waker::open(settings.portable).map_err(StartError::Thread)?);
        let call = || {
            let wake = Arc::clone(&wake);
            move || wake.wake()
        };
        let registry = Arc::clone(spaces.registry());
        registry.token_requests().open(Box::new(call()));
        let queue = Arc::new(PublishQueue::new(settings.queue_capacity, Box::new(call())));
        let watchers = Arc::new(Channel::new(settings.watch_batches, Box::new(call())));
        let shared = Arc::new(Shared {
            queue,
            registry,
            spaces,
            view: ArcSwap::from_pointee(View::default()),
            view_read: AtomicBool::new(false),
            leave: AtomicBool::new(false),
            confirmed: AtomicBool::new(false),
            view_changed: Arc::default(),
            commands_taken: Notify::new(),
            watchers,
            wake: Arc::clone(&wake),
            stopped: AtomicBool::new(false),
            failed: AtomicBool::new(false),
        });
        let directory = Directory::start(DirectoryConfig {
            node_id: settings.node.name.to_string(),
            boot: start.wall.as_micros(),
            addr,
            cluster: settings.node.cluster.to_string(),
            facts: settings.facts.clone(),
            wake: Arc::new(call()),
        })?;
        let bound = port.local_addr();
        let free = (settings.advertise.is_none() && bound.ip().is_unspecified()).then_some(bound);
        let interfaces = Interfaces::follow(free, multicast.as_ref(), names, call());
        let resolver = Resolver::start(settings.seeds.clone());
        let (mut seeds, call) = (resolver.watch(), call());
        tokio::spawn(async move {
            while seeds.changed().await.is_ok() {
                call();
            }
        });
        let sockets = Sockets::new(port, multicast);
        Ok(Self::new(
            settings, node, sockets, shared, commands, directory, resolver, interfaces, warnings,
        ))
    }
}
