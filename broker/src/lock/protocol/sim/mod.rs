//! Runs the client against a model server in virtual time, under seeded faults.
//!
//! Faults end at [`HEALED`]. Safety is checked throughout, and progress from [`CALM`] on.

mod checker;
mod failover;
mod model;

use std::ops::Range;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::{FusedFuture as _, FutureExt as _, join, join_all};
use tokio::sync::oneshot;
use tokio::time::{sleep, sleep_until, timeout};
use weft::broker::BrokerError;
use weft::strong::{Error, LockGuard};
use weft_test_support::seeds::long_sweep;

use self::checker::{Checker, Report};
use self::model::{Bug, Connection, HEALED, TTL, World};
use super::compare_and_set::CompareAndSet;
use super::{Claim, Client, Clock, Request, Server, Timing};

/// By now, pauses and delayed requests have ended, and the locks that those took have expired.
const CALM: Duration = HEALED.saturating_add(Duration::from_secs(15));
const END: Duration = CALM.saturating_add(Duration::from_secs(15));
const PROCESSES: usize = 3;
/// A run takes most of a second in a debug build.
const SEEDS: Range<u64> = 0..8;

/// The server's interface: scripts as on Redis, or a bucket as on NATS.
#[derive(Clone, Copy, Debug)]
enum Api {
    Scripts,
    Bucket,
}

fn simulate(seed: u64, api: Api, bug: Option<Bug>) -> Report {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().start_paused(true).build().expect("a runtime");
    tokio::task::LocalSet::new().block_on(&runtime, async {
        let (world, checker) = (World::new(seed, bug), Checker::default());
        let processes = (0..PROCESSES).map(async |_| match api {
            Api::Scripts => run_process(&world, &checker, |connection| connection).await,
            Api::Bucket => run_process(&world, &checker, CompareAndSet).await,
        });
        timeout(2 * END, join_all(processes)).await.expect("every request ends");
        checker.into_report()
    })
}

/// Runs two tasks that share a client, with a clock that drifts by up to 10%.
async fn run_process<S: Server + 'static>(
    world: &Rc<World>,
    checker: &Checker,
    wrap: fn(Connection) -> S,
) {
    let (start, pauses, rate) = (world.start, world.pauses(), world.draw(90..111));
    let uncounted = if world.has(Bug::ClockStopsInSuspend) { pauses.clone() } else { Vec::new() };
    let clock = Clock::new(move || {
        let now = start.elapsed();
        let missed = uncounted.iter().map(|pause| now.clamp(pause.start, pause.end) - pause.start);
        (now - missed.sum::<Duration>()) * rate / 100
    });
    let mut timing = Timing::new(TTL);
    if world.has(Bug::NoMargin) {
        timing.validity = TTL;
    }
    let network = Rc::clone(world);
    let connect = move || Connection::open(Rc::clone(&network)).map(move |result| result.map(wrap));
    let rng = fastrand::Rng::with_seed(world.draw(0..u32::MAX).into());
    let client = Client::new("model".to_owned(), connect, timing, clock, rng);
    let tasks = join(run_task(world, checker, &client), run_task(world, checker, &client));
    let mut tasks = pin!(client.following(tasks));
    for pause in pauses {
        tokio::select! {
            biased;
            () = sleep_until(start + pause.start) => sleep_until(start + pause.end).await,
            _ = &mut tasks => return,
        }
    }
    tasks.await;
}

async fn run_task<S: Server + 'static>(world: &World, checker: &Checker, client: &Client<S>) {
    while world.now() < END {
        let is_calm = world.now() >= CALM;
        let claim = Claim { name: b"lock".to_vec(), owner: world.new_owner() };
        let (reply, outcome) = oneshot::channel();
        let (waits, timeout) = (world.chance(70), Duration::from_secs(5));
        let request = Request { claim: claim.clone(), waits, timeout, reply };
        let mut serving = pin!(client.serve(request).fuse());
        let mut using = pin!(use_lock(world, checker, outcome, is_calm));
        let has_crashed = loop {
            tokio::select! {
                biased;
                has_crashed = &mut using => break has_crashed,
                () = &mut serving => {}
            }
        };
        if !has_crashed && !serving.is_terminated() {
            serving.await;
        }
        if is_calm && !has_crashed && world.is_owner(&claim) {
            checker.fail("a request that has ended still has the lock".to_owned());
        }
        sleep(world.millis(0..500)).await;
    }
}

/// Acts as the application. Returns `true` if it crashes while it holds the lock.
async fn use_lock(
    world: &World,
    checker: &Checker,
    outcome: oneshot::Receiver<Result<Option<LockGuard>, Error>>,
    is_calm: bool,
) -> bool {
    // A short wait cancels the request while it is in flight.
    let wait = if world.chance(25) { world.millis(0..10) } else { 2 * TTL };
    let guard = match timeout(wait, outcome).await.map(|reply| reply.expect("a reply")) {
        Ok(Ok(Some(guard))) => Rc::new(guard),
        Ok(Err(error)) if is_calm => {
            checker.fail(format!("acquiring failed without a fault: {error}"));
            return false;
        }
        _ => return false,
    };
    checker.granted(&guard, is_calm);
    let work = if world.chance(50) { world.millis(0..100) } else { world.millis(0..5_000) };
    if timeout(work, guard.lost()).await.is_ok() || !guard.is_held() {
        checker.lost(is_calm);
        return false;
    }
    if world.chance(50) {
        return world.chance(20);
    }
    let released = Rc::into_inner(guard).expect("the only reference").release().await;
    if is_calm && released.is_err() {
        checker.fail(format!("releasing failed without a fault: {released:?}"));
    }
    false
}

#[test]
fn locks_are_exclusive_under_faults_and_recover() {
    for api in [Api::Scripts, Api::Bucket] {
        let (mut grants, mut losses) = (0, 0);
        let seeds = long_sweep(0..2, SEEDS);
        for seed in seeds.clone() {
            let report = simulate(seed, api, None);
            assert_eq!(report.violations, [""; 0], "{api:?}, seed {seed}");
            assert!(report.calm_grants > 0, "{api:?}, seed {seed}: no progress after the faults");
            grants += report.tokens.len();
            losses += report.losses;
        }
        if seeds == SEEDS {
            assert!(
                losses > SEEDS.count() && grants > 2 * losses,
                "{grants} grants, {losses} losses"
            );
        }
    }
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn runs_are_reproducible() {
    assert_eq!(simulate(1, Api::Bucket, None), simulate(1, Api::Bucket, None));
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn checker_catches_injected_bugs() {
    for (api, bug, symptom) in [
        (Api::Scripts, Bug::NoMargin, "two holders"),
        (Api::Bucket, Bug::ClockStopsInSuspend, "two holders"),
        (Api::Scripts, Bug::ReleaseIgnoresOwner, "two holders"),
        (Api::Bucket, Bug::WriteIgnoresRevision, "two holders"),
        (Api::Scripts, Bug::TokenExpiresWithLock, "did not increase"),
    ] {
        let is_caught = (0..40).any(|seed| {
            simulate(seed, api, Some(bug)).violations.iter().any(|text| text.contains(symptom))
        });
        assert!(is_caught, "{bug:?} went unnoticed");
    }
}

/// Random runs rarely combine a slow reply with the loss of all later ones.
#[tokio::test(start_paused = true)]
async fn deadline_counts_from_before_the_request() {
    /// Executes requests at once, and answers the given number of them after 450 ms.
    struct Slow(Rc<std::cell::Cell<u32>>);

    impl Server for Slow {
        async fn acquire(&self, claim: &Claim) -> Result<Option<u64>, BrokerError> {
            Ok(self.renew(claim).await?.then_some(1))
        }

        async fn renew(&self, _: &Claim) -> Result<bool, BrokerError> {
            let rest = self.0.get().checked_sub(1);
            self.0.set(rest.ok_or_else(|| BrokerError::unavailable("partition"))?);
            sleep(Duration::from_millis(450)).await;
            Ok(true)
        }

        async fn release(&self, _: &Claim) -> Result<(), BrokerError> {
            Ok(())
        }
    }

    // The grant is requested at 0 ms, and the first renewal at 500 ms.
    for (answers, lost_at_ms) in [(1, 1_600), (2, 2_100)] {
        let (start, answers) = (tokio::time::Instant::now(), Rc::new(answers.into()));
        let connect = move || std::future::ready(Ok(Slow(Rc::clone(&answers))));
        let (clock, rng) = (Clock::new(move || start.elapsed()), fastrand::Rng::with_seed(1));
        let client = Client::new(String::new(), connect, Timing::new(TTL), clock, rng);
        let claim = Claim { name: b"lock".to_vec(), owner: "1".to_owned() };
        let (reply, outcome) = oneshot::channel();
        let request = Request { claim, waits: true, timeout: TTL, reply };
        let holding = async { outcome.await.unwrap().unwrap().unwrap().lost().await };
        join(client.serve(request), holding).await;
        assert_eq!(start.elapsed().as_millis(), lost_at_ms);
    }
}
