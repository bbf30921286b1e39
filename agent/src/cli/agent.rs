//! `weft agent`: runs one peer, its admin API and optionally a Redis-protocol server, sinks and
//! sources.
//!
//! Startup loads the configuration, starts logging, binds the TCP ports and starts the mesh. Any
//! failure prints one line and sets the exit code. A signal, `weft leave` or a fatal error starts the
//! [shutdown](super::shutdown).

use std::convert::Infallible;
use std::error::Error as _;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use tokio::signal::unix::Signal;
use tracing::{info, warn};
use weft::broker::DynBroker;
use weft::region::GatewayError;
use weft::status::code;
use weft::{Key, Mesh, StartError};
use weft_resp::{Listener, Server};

use super::control::AgentControl;
use super::exit::{AGENT, CONFIG, EXIT_CODES_HELP, Failure};
use super::notify::notify;
use super::reloader::{Baseline, Reloader};
use super::secrets::{Secrets, read_secrets};
use super::shutdown::{Stop, shut_down};
use super::signals::{self, Signals};
use super::{about, sidecar, snapshot_dir, startup, watchdog};
use crate::config::{
    AgentConfig, HttpListen, LinkKeys, SettingArgs, check_strong_dir, load_sources, sources,
};
use crate::http::types::{encryption_label, multicast_summary};
use crate::http::{
    Admin, Control as _, Listeners, Namespaces, announce_commit, announce_replicas, router, serve,
};
use crate::telemetry::logs::{self, LogFilter};

/// Time that clients get to receive their final event or response at shutdown. A client that is
/// reading needs far less.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(100);
/// Interval between scope checks, long enough for gateways that start with this agent to discover
/// their routes.
const SCOPE_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Run a peer until SIGTERM or SIGINT.
///
/// The peer joins the mesh through its seeds, by multicast or through a broker, and retries the
/// seeds indefinitely.
///
/// On SIGTERM or SIGINT it leaves gracefully: it hands over the leadership of strong mode, and
/// waits up to two seconds for another peer to confirm its last records. A second signal skips that
/// wait. The exit code is not 0 if replicated values could not be saved to --replicated-dir, or if
/// a sink's backlog is lost. SIGHUP reloads the configuration, like `weft reload`.
///
/// Each option is also an environment variable (--log-format is WEFT_LOG_FORMAT) and a key in the
/// configuration file. Flags override the environment, which overrides the file. Repeatable options
/// also take comma-separated lists; write \, for a comma within an item.
///
/// Sinks, which forward invalidations to external caches, are `[[sink]]` tables in the file.
/// Sources, which turn changes in PostgreSQL into invalidations, are `[[source]]` tables.
///
/// With --resp, a shutdown first lets the clients of blocking pops finish with their items. It then
/// closes that address, finishes the commands in flight and hands over the leadership. This takes
/// up to four seconds.
#[derive(Debug, Args)]
#[command(after_long_help = format!(
    "Examples:
  weft agent --name a
  weft agent --name b --bind 127.0.0.1:7947 --seed 127.0.0.1:7946 --http 127.0.0.1:7981
  weft agent --key-file /etc/weft/key --seed web-1,web-2
  weft agent --key-file /etc/weft/key --multicast 239.255.7.9:7946
  weft agent --broker redis://127.0.0.1:6379
  weft agent --replicated carts --replicated-dir /var/lib/weft
  weft agent --replicated 'carts causal'
  weft agent --resp 127.0.0.1:6380
  weft agent --config /etc/weft/weft.toml
  weft agent --config /etc/weft/weft.toml --voters a,b,c --strong-dir /var/lib/weft/strong

{EXIT_CODES_HELP}"
))]
pub(super) struct AgentArgs {
    #[command(flatten)]
    settings: SettingArgs,
}

pub(super) fn run(args: &AgentArgs) -> Result<ExitCode, Failure> {
    // Huge pages keep tens of megabytes of unused memory resident. A refusal only costs that.
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    let sources = sources(&args.settings)?;
    let config = load_sources(&sources)?;
    // Read all files before installing signal handlers. File I/O can block indefinitely, and until
    // then a signal still terminates the process immediately.
    let secrets = read_secrets(&config)?;
    let baseline = Baseline::new(sources, &config)?;
    let _snapshot_dir_lock = snapshot_dir::claim(&config)?;
    check_strong_dir(&config)?;
    let (_log, log_filter) = logs::start(&config.log.value, config.log_format.value)
        .map_err(|problem| Failure::new(CONFIG, problem))?;
    for warning in &config.warnings {
        warn!("{warning}");
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::new(AGENT, format!("cannot start the runtime: {error}")))?;
    let result = runtime.block_on(run_peer(config, secrets, baseline, log_filter));
    // A blocked DNS lookup must not delay the exit.
    runtime.shutdown_background();
    result
}

fn agent_failure(message: String) -> Failure {
    Failure::new(AGENT, message)
}

/// Runs the peer and its admin API, from binding the ports to the end of shutdown.
async fn run_peer(
    config: AgentConfig,
    secrets: Secrets,
    baseline: Baseline,
    log_filter: LogFilter,
) -> Result<ExitCode, Failure> {
    let Secrets { keys, link_keys, broker, gateway_broker, token, resp, .. } = secrets;
    let (mut signals, hangups) = Signals::listen()
        .and_then(|stop| Ok((stop, signals::hangups()?)))
        .map_err(|error| agent_failure(format!("cannot listen for signals: {error}")))?;
    let (listeners, resp_listeners, mesh) = tokio::select! {
        result = bind_and_start(&config, keys, broker) => result?,
        signal = signals.wait_for_shutdown() => {
            info!(signal, "stopped by a signal during startup");
            return Ok(ExitCode::SUCCESS);
        }
    };
    log_startup(&config, &mesh, listeners.as_ref());
    super::descriptors::raise_limit(0);
    let resp = sidecar::start(&mesh, resp, resp_listeners)?;

    let limit = usize::try_from(config.replicated_limit.value).unwrap_or(usize::MAX);
    let dir = config.replicated_dir.value.as_deref();
    let namespaces = Namespaces::open(&mesh, &config.namespaces(), limit, dir);
    let mut admin =
        Admin::new(mesh.clone(), namespaces.clone(), token).with_origins(config.origins());
    if let Some(server) = resp.as_ref().map(Arc::clone) {
        admin.set_resp(move || sidecar::status(&server));
    }
    #[cfg(feature = "brokers")]
    let sinks = super::sinks::Sinks::start(secrets.sinks, dir, &mut admin).await?;
    #[cfg(feature = "brokers")]
    let stop_sinks = sinks.stop();
    #[cfg(not(feature = "brokers"))]
    let stop_sinks = async { Vec::new() };
    #[cfg(feature = "postgres")]
    super::followers::start(&config, &mesh);
    let reloader = Reloader::new(baseline, admin.clone(), log_filter.clone());
    let control = Arc::new(AgentControl::new(reloader, log_filter));
    admin.set_control(Arc::<AgentControl>::clone(&control));
    let server = async {
        match listeners {
            Some(listeners) => serve(listeners, router(admin.clone())).await,
            None => std::future::pending().await,
        }
    };
    let lifecycle = async {
        let stop = tokio::select! {
            signal = signals.wait_for_shutdown() => Stop::Signal(signal),
            () = control.leave_requested() => Stop::Request,
            never = reload_on_hangup(hangups, &control) => match never {},
            never = watchdog::run(&mesh) => match never {},
            () = mesh.closed() => Stop::Failed("the mesh event loop stopped unexpectedly".into()),
            error = run_gateway(&config, &admin, &link_keys, gateway_broker) => {
                let cause = error.source().map_or_else(String::new, |cause| format!(": {cause}"));
                let is_broker = matches!(error, GatewayError::Broker { .. });
                let flag = if is_broker { "--gateway-broker" } else { "--gateway" };
                Stop::Failed(format!("cannot start the gateway: {error}{cause}; see {flag}"))
            }
            problem = supervise(&config, &admin, &namespaces, resp.as_deref()) => Stop::Failed(problem),
        };
        let outcome =
            shut_down(stop, &mesh, resp.as_deref(), stop_sinks, &namespaces, &mut signals).await;
        control.report_left(outcome.response(&mesh));
        // A client that has not read its response by then sees the connection close.
        let _ = tokio::time::timeout(DRAIN_TIMEOUT, admin.drain()).await;
        outcome.into_exit()
    };
    tokio::select! {
        () = server => unreachable!("the server runs until it is dropped"),
        never = super::key_check::run(&config, &mesh) => match never {},
        never = check_scopes(&config, &mesh) => match never {},
        result = lifecycle => result,
    }
}

/// Reloads the configuration on each SIGHUP, including one that arrived during startup.
async fn reload_on_hangup(mut hangups: Signal, control: &AgentControl) -> Infallible {
    while hangups.recv().await.is_some() {
        // The result has been logged.
        drop(control.reload().await);
    }
    std::future::pending().await
}

/// Periodically warns about scopes that name a region unknown to every gateway. If the name is a
/// typo, the intended region receives no writes.
async fn check_scopes(config: &AgentConfig, mesh: &Mesh) -> Infallible {
    if config.scopes.value.is_empty() {
        std::future::pending::<!>().await;
    }
    loop {
        tokio::time::sleep(SCOPE_CHECK_INTERVAL).await;
        let known = mesh.region_names().await.unwrap_or_default();
        let is_unknown =
            |name: &&str| *name != config.region.value.as_str() && !known.contains(*name);
        for scope in config.scopes().filter(|_| !known.is_empty()) {
            if let Some(region) = scope.regions().into_iter().flatten().find(is_unknown) {
                warn!(%scope, region, "scope names an unknown region; check its spelling");
            }
        }
    }
}

/// Runs the gateway if links are configured. Returns only if it fails to start.
async fn run_gateway(
    config: &AgentConfig,
    admin: &Admin,
    keys: &LinkKeys,
    broker: Option<DynBroker>,
) -> GatewayError {
    if config.links.value.is_empty() {
        return std::future::pending().await;
    }
    match config.gateway_builder(admin.mesh(), keys, broker).start().await {
        Ok(gateway) => {
            info!(listens = ?gateway.addr(), links = ?config.links.value, "gateway started");
            admin.set_gateway(gateway);
            std::future::pending().await
        }
        Err(error) => error,
    }
}

/// Binds the listeners of the admin API and the Redis-protocol server, then starts the mesh.
async fn bind_and_start(
    config: &AgentConfig,
    keys: Vec<Key>,
    broker: Option<DynBroker>,
) -> Result<(Option<Listeners>, Vec<Listener>, Mesh), Failure> {
    let listeners = match config.http.value {
        HttpListen::Off => None,
        HttpListen::At(addr) => {
            let result = Listeners::open(addr).await;
            Some(result.map_err(|error| agent_failure(error + "; see --http"))?)
        }
    };
    let resp_listeners = sidecar::bind(&config.resp)?;
    let names: Vec<String> = config.namespaces().into_iter().map(|spec| spec.name).collect();
    let builder = announce_replicas(config.mesh_builder(keys, broker), &names);
    let builder = announce_commit(builder, about::commit());
    #[cfg(feature = "postgres")]
    let builder = super::followers::announce(config, builder);
    let mesh = builder.start().await.map_err(|error| start_failure(&error))?;
    Ok((listeners, resp_listeners, mesh))
}

/// Maps a startup error to an exit code: `CONFIG` if a setting caused it, and `AGENT` for problems
/// with the host.
fn start_failure(error: &StartError) -> Failure {
    let code = match error {
        StartError::Name(_)
        | StartError::Seed(_)
        | StartError::Insecure(_)
        | StartError::Key(_) => CONFIG,
        StartError::Broker { error, .. } if !error.is_transient() => CONFIG,
        _ => AGENT,
    };
    Failure::new(code, error.to_string())
}

/// Logs the peer's identity and addresses, and warns about each insecure setting in effect.
fn log_startup(config: &AgentConfig, mesh: &Mesh, listeners: Option<&Listeners>) {
    let status = mesh.status();
    let http = listeners
        .and_then(|listeners| listeners.addr().ok())
        .map_or_else(|| "off".to_owned(), |addr| addr.to_string());
    info!(
        version = env!("CARGO_PKG_VERSION"),
        commit = about::commit(),
        cluster = status.cluster,
        name = status.name,
        addr = %status.addr,
        http,
        broker = status.broker.as_ref().map(|broker| broker.address.as_str()),
        multicast = status.broker.is_none().then(|| multicast_summary(status.multicast)),
        encryption = encryption_label(status.encryption),
        keys = ?status.keys,
        seeds = status.broker.is_none().then(|| tracing::field::debug(&config.seeds.value)),
        "peer started"
    );
    if let Some(alone) = status.findings.iter().find(|finding| finding.code == code::ALONE) {
        info!("{alone}");
    }
    if !config.bind.value.ip().is_loopback() && status.keys.is_empty() {
        warn!(
            bind = %config.bind.value,
            "insecure: packets are neither encrypted nor authenticated; \
             anyone on this network can read or forge them and join the mesh"
        );
    }
    if status.broker.is_some() && status.insecure {
        warn!(
            "insecure: packets are neither encrypted nor authenticated; \
             any client of the broker can read or forge them and join the mesh"
        );
    }
    if let HttpListen::At(addr) = config.http.value
        && config.http_insecure.value
        && !addr.ip().is_loopback()
    {
        warn!(%addr, "http-insecure: any client of the admin API can read this peer's state");
    }
}

/// Loads the Redis-protocol server, if there is one, and reports readiness. Returns only if that
/// server fails.
async fn supervise(
    config: &AgentConfig,
    admin: &Admin,
    namespaces: &Namespaces,
    server: Option<&Server>,
) -> String {
    let become_ready = async {
        if let Some(server) = server {
            sidecar::load(server, &config.resp.databases(), namespaces).await?;
        }
        if !admin.mesh().ready().await {
            return std::future::pending().await;
        }
        namespaces.wait_synchronised().await;
        Ok::<(), String>(())
    };
    let start = async {
        if let Err(problem) = startup::report_during(admin, become_ready).await {
            return problem;
        }
        info!("ready");
        notify("READY=1");
        std::future::pending().await
    };
    let Some(server) = server else { return start.await };
    tokio::select! {
        problem = start => problem,
        () = server.closed() => "the Redis-protocol server stopped unexpectedly".to_owned(),
    }
}
