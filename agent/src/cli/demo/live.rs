//! `weft demo --dashboard`: keeps a local fleet under load, and kills and restarts its peers.
//!
//! This process is the first peer and serves the dashboard. The others are child processes
//! ([`peer`]) that embed the mesh and have no HTTP port. Unlike the plain demo, this one checks
//! nothing, because journals would grow for as long as it runs. Its only files are the voters'.

use std::convert::Infallible;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};
use weft::Mesh;
use weft_demo::{DemoArgs, TempDir};

use super::event::Event;
use super::peer::{self, LivePeerArgs, PeerProcess, SERVERS_MAX};
use super::redis_server::RedisServer;
use super::region;
use super::workload::{self, Load};
use crate::cli::dashboard::sign_in_url;
use crate::cli::exit::Failure;
use crate::http::{Admin, Listeners, router, serve};

/// Time for the peers to start and discover each other on a busy machine.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs the demo until SIGINT, SIGTERM or SIGHUP. Must not be called inside a tokio runtime.
pub(super) fn run(args: &DemoArgs) -> Result<ExitCode, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.context("cannot start the runtime")?.block_on(async {
        let listen = |kind| signal(kind).context("cannot listen for signals");
        let mut interrupt = listen(SignalKind::interrupt())?;
        let mut terminate = listen(SignalKind::terminate())?;
        let mut hangup = listen(SignalKind::hangup())?;
        let dir = TempDir::create()?;
        // Dropping the demo's future kills its child processes.
        let result = tokio::select! {
            _ = interrupt.recv() => Ok(ExitCode::SUCCESS),
            _ = terminate.recv() => Ok(ExitCode::SUCCESS),
            _ = hangup.recv() => Ok(ExitCode::SUCCESS),
            Err(failure) = run_fleet(args, &dir.0) => Err(failure),
        };
        peer::remove_directories(&dir.0);
        result
    })
}

async fn run_fleet(args: &DemoArgs, dir: &Path) -> Result<Infallible, Failure> {
    let listeners = Listeners::open((Ipv4Addr::LOCALHOST, args.port).into())
        .await
        .map_err(|problem| anyhow!("{problem}; choose another --port"))?;
    let addr = listeners.addr().context("cannot read the dashboard's address")?;
    let first = LivePeerArgs {
        // A unique cluster name isolates concurrent demos on one machine.
        cluster: format!("weft-demo-{}", std::process::id()),
        number: 1,
        seed: None,
        port: 0,
        // Two voters would lose their majority at every kill.
        servers: if args.peers < SERVERS_MAX { 1 } else { SERVERS_MAX },
        dir: dir.to_owned(),
        load: Load { rate: args.rate, keys: args.keys, zipf: args.zipf, random: args.seed },
    };
    let mut admin = first.start().await?;
    let redis = RedisServer::start(&mut admin)?;
    let mesh = admin.mesh().clone();
    #[cfg(feature = "strong")]
    let strong = workload::run_strong(&mesh);
    #[cfg(not(feature = "strong"))]
    let strong = std::future::pending::<anyhow::Result<Infallible>>();
    let template = LivePeerArgs { seed: Some(mesh.status().addr), ..first.clone() };
    tokio::select! {
        () = serve(listeners, router(admin.clone())) => unreachable!("it runs until it is dropped"),
        Err(error) = workload::run(&mesh, first.load, first.number) => Err(error.into()),
        Err(error) = redis.run(&mesh, first.load, first.number) => Err(error.into()),
        Err(error) = strong => Err(error.into()),
        Err(error) = region::run(&admin, &first.cluster, first.load) => Err(error.into()),
        result = supervise(args, &template, &admin, addr, redis.url()) => result,
    }
}

/// Starts the other peers and announces the dashboard, then kills and restarts them in turn.
async fn supervise(
    args: &DemoArgs,
    template: &LivePeerArgs,
    admin: &Admin,
    addr: SocketAddr,
    redis: String,
) -> Result<Infallible, Failure> {
    let spawn = |number| PeerProcess::spawn(LivePeerArgs { number, ..template.clone() });
    let mut peers = (2..=args.peers).map(spawn).collect::<anyhow::Result<Vec<_>>>()?;
    wait_for_peers(admin.mesh(), args.peers).await?;
    let agent = format!("http://{addr}");
    let url = sign_in_url(&agent, &admin.create_sign_in_code());
    let pids = peers.iter().map(PeerProcess::pid).collect();
    Event::Ready { url, agent, redis, pids }.print(args.output)?;
    if args.kill_every == 0 {
        return std::future::pending().await;
    }

    let phase = Duration::from_secs(args.kill_every) / 2;
    let mut victim = 0;
    loop {
        sleep(phase).await;
        let peer = &mut peers[victim];
        peer.kill();
        let (name, restart_in_ms) = (peer.name(), args.kill_every * 500);
        Event::Killed { peer: name, pid: peer.pid(), restart_in_ms }.print(args.output)?;
        sleep(phase).await;
        // This also restarts any peer that the user has killed.
        for peer in &mut peers {
            if peer.restart_if_exited(admin.mesh())? {
                Event::Restarted { peer: peer.name(), pid: peer.pid() }.print(args.output)?;
            }
        }
        victim = (victim + 1) % peers.len();
    }
}

async fn wait_for_peers(mesh: &Mesh, peers: usize) -> anyhow::Result<()> {
    let joined = mesh.wait_for(|status| status.members_alive == peers);
    timeout(DISCOVERY_TIMEOUT, joined).await.ok().flatten().map(drop).with_context(|| {
        let (alive, seconds) = (mesh.status().members_alive, DISCOVERY_TIMEOUT.as_secs());
        format!("only {alive} of {peers} peers joined within {seconds} s; lower --peers or --rate")
    })
}
