//! Peer startup: opens the transport, creates the node's identity and starts the threads.

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::oneshot;
use weft_cache::sync::woken;
use weft_proto::event::{NodeConfig, Reach};
use weft_proto::id::Boot;
use weft_proto::node::Node;
use weft_proto::wire::seal::Suite;

use super::broker_port::{ANNOUNCED_BUFFER_BYTES, BrokerPort, PULL_TIMEOUT_MIN};
use super::event_loop::EventLoop;
use super::exit::ExitGuard;
use super::interfaces::Interfaces;
use super::io::Io;
use super::sockets::Sockets;
use super::transport::Transport;
use super::{Settings, StartError, now, random_bytes};
use crate::directory::{Directory, DirectoryConfig};
use crate::finding::code;
use crate::log;
use crate::net::{self, MulticastError, MulticastPort, PortOptions, Waker};
use crate::registry::Registry;
use crate::seeds::Resolver;
use crate::services::ServiceFiles;
use crate::station::Running;
use crate::view::{Finding, Severity};

/// Binds the sockets and starts the event loop on a dedicated thread. Also returns the runtime of
/// the thread `weft-tasks`, which ends after the loop.
pub(crate) async fn start(
    settings: Settings,
    registry: Arc<Registry>,
) -> Result<(Running, Handle), StartError> {
    let (sender, started) = oneshot::channel();
    let thread = std::thread::Builder::new().name(format!("weft-{}", settings.node.name));
    thread.spawn(move || thread_main(settings, registry, sender)).map_err(StartError::Thread)?;
    let exited = |_| StartError::Thread(std::io::Error::other("the thread exited during startup"));
    woken(started).await.map_err(exited)?
}

fn thread_main(
    settings: Settings,
    registry: Arc<Registry>,
    started: oneshot::Sender<Result<(Running, Handle), StartError>>,
) {
    let opened = start_tasks().and_then(|(tasks, stop)| {
        let _guard = tasks.enter();
        EventLoop::open(settings, registry).map(|opened| (opened, tasks.clone(), stop))
    });
    let ((event_loop, running), tasks, stop) = match opened {
        Ok(opened) => opened,
        Err(error) => {
            // Sending fails only if the caller has stopped waiting.
            let _ = started.send(Err(error));
            return;
        }
    };
    let _exit = ExitGuard::new(&running.shared);
    if started.send(Ok((running, tasks))).is_ok() {
        // If the task thread has already exited, there is nothing left to stop.
        let _ = stop.send(event_loop.run());
    } else {
        // The caller cancelled the start. Shut down explicitly, so that no failure is reported.
        event_loop.station.stop();
    }
}

/// Starts the thread and runtime for slow, infrequent work: metadata gossip, seed resolution and
/// diagnostic requests.
///
/// The thread exits after it has received and stopped the first two, or when the sender is dropped.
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
    thread
        .spawn(move || log::suppressed(|| runtime.block_on(serve)))
        .map_err(StartError::Thread)?;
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
fn preferred_suite() -> Suite {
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
fn multicast_interfaces(settings: &Settings) -> Vec<String> {
    let configured = settings.multicast.as_ref().map(|multicast| multicast.interfaces.clone());
    match configured.unwrap_or_default() {
        // Packets from a loopback address never leave the host.
        empty if empty.is_empty() && settings.bind.ip().is_loopback() => {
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
    findings: &mut Vec<Finding>,
) -> Result<Option<MulticastPort>, StartError> {
    let Some(multicast) = &settings.multicast else { return Ok(None) };
    match MulticastPort::join(multicast.group, names, options) {
        Ok(port) => Ok(Some(port)),
        Err(
            error @ (MulticastError::NotAGroup { .. } | MulticastError::UnknownInterface { .. }),
        ) => Err(error.into()),
        Err(error) => {
            let warning = format!("multicast is disabled, so discovery relies on seeds: {error}");
            let remedy = if MulticastPort::shares_port(multicast.group) {
                "correct the cause and restart, or turn multicast off"
            } else {
                "give a link-local group a port that no peer binds"
            };
            findings.push(Finding::new(code::MULTICAST, Severity::Info, warning.clone(), remedy));
            log::warn!("{warning}");
            Ok(None)
        }
    }
}

/// Opens the UDP sockets. Also returns the address to advertise.
fn open_sockets(
    settings: &Settings,
    findings: &mut Vec<Finding>,
) -> Result<(Sockets, SocketAddr), StartError> {
    let options = settings.port_options();
    let port = settings.bind_unicast(settings.bind)?;
    let addr = match settings.advertise {
        Some(addr) if addr.port() == 0 => SocketAddr::new(addr.ip(), port.local_addr().port()),
        Some(addr) => addr,
        None => net::advertise_for(port.local_addr())?,
    };
    let multicast = join_multicast(settings, &multicast_interfaces(settings), &options, findings)?;
    let buffers = port.buffers();
    if buffers.recv_granted < buffers.recv_requested {
        let (requested, granted) = (buffers.recv_requested, buffers.recv_granted);
        let message = format!(
            "the socket receive buffer is {granted} bytes, less than the {requested} requested: \
             large bursts will be dropped and need repair"
        );
        let remedy = "on Linux, raise net.core.rmem_max, and on macOS, kern.ipc.maxsockbuf";
        let warning = Finding::new(code::SOCKET_BUFFER, Severity::Info, message, remedy);
        findings.push(warning.clone());
        log::info!("{warning}");
    }
    Ok((Sockets::new(port, multicast), addr))
}

impl EventLoop {
    fn open(settings: Settings, registry: Arc<Registry>) -> Result<(Self, Running), StartError> {
        let waker = Arc::new(Waker::open(settings.portable).map_err(StartError::Thread)?);
        let mut files = ServiceFiles::load(&settings.source_dirs, &settings.node.cluster);
        let mut findings = Vec::new();
        let (transport, addr, socket_buffer) = match settings.broker.clone() {
            Some(broker) => {
                let port = BrokerPort::connect(broker, &settings, Arc::clone(&waker))?;
                let addr = port.addr();
                (Transport::Broker(Box::new(port)), addr, ANNOUNCED_BUFFER_BYTES)
            }
            None => {
                let (sockets, addr) = open_sockets(&settings, &mut findings)?;
                let buffer = u32::try_from(sockets.port.buffers().recv_granted).unwrap_or(u32::MAX);
                (Transport::Udp(Box::new(sockets)), addr, buffer)
            }
        };
        let bound = transport.local_addr();
        let start = now();
        let config = NodeConfig {
            addr,
            boot: Boot(start.wall.as_micros()),
            reach: reach(bound),
            sender: random_bytes()?,
            suite: preferred_suite(),
            seed: u64::from_le_bytes(random_bytes()?),
            socket_buffer,
            multicast: transport.multicast().is_some() || transport.broker().is_some(),
            ..settings.node.clone()
        };
        let mut node = Node::new(config, start);
        if transport.broker().is_some() {
            node.set_pull_timeout_min(PULL_TIMEOUT_MIN);
        }

        let wake_fn = || {
            let waker = Arc::clone(&waker);
            move || waker.wake()
        };
        let directory = Directory::start(DirectoryConfig {
            node_id: settings.node.name.to_string(),
            boot: start.wall.as_micros(),
            addr,
            cluster: settings.node.cluster.to_string(),
            metadata: settings.metadata.clone(),
            wake: Arc::new(wake_fn()),
        })?;
        let wildcard =
            (settings.advertise.is_none() && bound.ip().is_unspecified()).then_some(bound);
        let names = multicast_interfaces(&settings);
        let interfaces = Interfaces::start(wildcard, transport.multicast(), names, wake_fn());
        let resolver = Resolver::start(settings.seeds.clone());
        let (mut seeds, wake) = (resolver.watch(), wake_fn());
        tokio::spawn(async move {
            while seeds.changed().await.is_ok() {
                wake();
            }
        });
        let (mut station, running) =
            settings.assemble(node, registry, Arc::clone(&waker).into(), start);
        station.startup_findings = findings;
        files.restore(&mut station.peer.services, start.at);
        let io = (Io { transport, directory }, waker);
        Ok((Self::new(settings, station, io, resolver, interfaces, files), running))
    }
}
