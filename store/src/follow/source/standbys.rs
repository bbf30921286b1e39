//! Reads the position that each standby has replayed, on one connection to each.

use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::client::{Address, Purpose};
use super::server::{Server, parse};
use super::{Verdict, with_remedy};
use crate::follow::RECONNECT_INTERVAL;
use crate::follow::feed::{Fault, step};
use crate::follow::session::{COMMAND_TIMEOUT, REPLAY_INTERVAL};

/// The time between two readings while no repeat is waiting.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// A promoted standby has no position. A standby's snapshot is of no use here, because it can show
/// an open transaction as visible. Recovery from a crashed backend keeps the start time, but resets
/// the statistics.
const POSITION: &str = "SELECT concat_ws(' ', extract(epoch FROM pg_postmaster_start_time()),
    pg_stat_get_bgwriter_stat_reset_time()),
    CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() - '0/0' END";
const PROMOTED: u64 = u64::MAX;

const CLUSTER: &str = "SELECT system_identifier FROM pg_control_system()";

pub(super) struct Standbys {
    standbys: Vec<(Address, Mutex<State>)>,
    /// The latest position that a repeat waits for.
    wanted: watch::Sender<u64>,
}

#[derive(Default)]
struct State {
    started: Option<String>,
    replayed: u64,
    fault: Option<Fault>,
    /// A standby that restarts can show older rows than before, until it has replayed them again.
    has_rewound: bool,
}

impl Standbys {
    pub(super) fn new(addresses: &[Address]) -> Self {
        let standbys = addresses.iter().map(|it| (it.clone(), Mutex::default())).collect();
        Self { standbys, wanted: watch::Sender::new(0) }
    }

    /// Starts a task for each standby, so that a dead one delays no other.
    pub(super) fn watch(self: &Arc<Self>, follower: u64) -> JoinSet<()> {
        JoinSet::from_iter((0..self.standbys.len()).map(|index| {
            let this = Arc::clone(self);
            async move {
                let (address, state) = &this.standbys[index];
                loop {
                    let Err(fault) = this.poll(address, state, follower).await;
                    lock(state).fault = Some(fault);
                    sleep(RECONNECT_INTERVAL).await;
                }
            }
        }))
    }

    pub(super) fn wait_for(&self, position: u64) {
        self.wanted.send_replace(position);
    }

    pub(super) fn replayed(&self) -> Vec<u64> {
        let states = self.standbys.iter().map(|(_, state)| lock(state));
        states.map(|state| if state.fault.is_some() { 0 } else { state.replayed }).collect()
    }

    /// Returns whether a standby may have gone back in time since the previous call.
    pub(super) fn take_rewound(&self) -> bool {
        self.standbys.iter().filter(|(_, it)| std::mem::take(&mut lock(it).has_rewound)).count() > 0
    }

    /// Describes a standby that was promoted, while the follower still listens to another server.
    pub(super) fn rival(&self, primary: &str) -> Option<String> {
        self.standbys.iter().find_map(|(address, state)| {
            let State { started, replayed, fault, .. } = &*lock(state);
            let is_rival = *replayed == PROMOTED && !is_same(started.as_deref(), primary);
            (is_rival && fault.is_none()).then(|| rival(address))
        })
    }

    /// Describes the standbys that are unreachable, or have not replayed `position`.
    pub(super) fn problems(&self, position: u64) -> impl Iterator<Item = String> {
        self.standbys.iter().filter_map(move |(address, state)| match &*lock(state) {
            State { fault: Some(fault), .. } => Some(unusable(address, fault)),
            state => (state.replayed < position).then(|| {
                format!(
                    "the standby {} is over 10 s behind, and values that are loaded from it stay \
                     stale until it catches up; check its replication",
                    address.name
                )
            }),
        })
    }

    /// Checks that each standby is reachable, and a copy of `primary`.
    pub(super) async fn verify(&self, primary: &mut Server, identity: &str, verdict: &mut Verdict) {
        // A hosted service may not allow this query.
        let cluster = step("identify it", COMMAND_TIMEOUT, primary.texts(CLUSTER)).await.ok();
        for (address, _) in &self.standbys {
            let reading = async {
                let mut server = connect(address, 0).await?;
                let position = read(&mut server).await?;
                Ok((position, step("identify it", COMMAND_TIMEOUT, server.texts(CLUSTER)).await))
            };
            let name = &address.name;
            match reading.await {
                Err(fault) => verdict.problems.push(unusable(address, &fault)),
                Ok((_, Ok(own))) if cluster.as_ref().is_some_and(|it| *it != own) => {
                    verdict.problems.push(format!(
                        "{name} is not a physical standby of this server; remove it from `standbys`"
                    ));
                }
                Ok(((started, PROMOTED), _)) if !is_same(started.as_deref(), identity) => {
                    verdict.problems.push(rival(address));
                }
                Ok(((_, PROMOTED), _)) => verdict.warnings.push(format!(
                    "the standby {name} is the primary itself, which costs a needless repeat of each \
                     invalidation; keep it in `standbys` only if it may become one again"
                )),
                Ok(_) => {}
            }
        }
    }

    async fn poll(
        &self,
        address: &Address,
        state: &Mutex<State>,
        follower: u64,
    ) -> Result<Infallible, Fault> {
        let (mut server, mut wanted) = (connect(address, follower).await?, self.wanted.subscribe());
        loop {
            let (started, replayed) = read(&mut server).await?;
            {
                let mut state = lock(state);
                let has_restarted = state.started.is_some() && state.started != started;
                let has_rewound = state.has_rewound || has_restarted || replayed < state.replayed;
                *state = State { started, replayed, fault: None, has_rewound };
            }
            sleep(REPLAY_INTERVAL).await;
            if *wanted.borrow_and_update() <= replayed {
                let _ = timeout(IDLE_INTERVAL, wanted.changed()).await;
            }
        }
    }
}

async fn connect(address: &Address, follower: u64) -> Result<Server, Fault> {
    step("connect", address.timeout(), Server::connect(address, Purpose::Standby, follower)).await
}

async fn read(server: &mut Server) -> Result<(Option<String>, u64), Fault> {
    let [started, replayed] =
        step("read its position", COMMAND_TIMEOUT, server.row(POSITION)).await?;
    Ok((started, if replayed.is_some() { parse(replayed)? } else { PROMOTED }))
}

/// Both texts begin with the time at which a server started.
fn is_same(started: Option<&str>, primary: &str) -> bool {
    started.and_then(|it| it.split(' ').next()) == primary.split(' ').next()
}

fn rival(address: &Address) -> String {
    format!(
        "the standby {} was promoted, but `url` still leads to another primary; stop that one, or \
         remove the promoted server from `standbys`",
        address.name
    )
}

fn unusable(address: &Address, fault: &Fault) -> String {
    let remedy = "check that server, or remove it from `standbys`";
    format!("the standby {} is unusable: {}", address.name, with_remedy(fault, remedy))
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}
