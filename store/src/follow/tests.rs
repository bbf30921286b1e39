//! Runs a follower against a simulated database, in virtual time.

use std::future::pending;
use std::sync::{Arc, Mutex};

use tokio::sync::broadcast;
use tokio::time::sleep;
use weft::Cache;

use super::feed::{ChangeKind, Check, Control, Fault, FaultKind, Listener, Message};
use super::health::{INVALIDATE_INTERVAL, SERVER_DOWN_GRACE};
use super::session::ADDRESS_CHECK_INTERVAL;
use super::*;

/// Longer than an election, and than any one step.
const SETTLE: Duration = Duration::from_secs(6);

/// The longest time from a failure to the first invalidation of a lone follower.
const DETECTION_MAX: Duration = Duration::from_secs(12);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Connect,
    Subscribe,
    Send,
    Check,
    Receive,
}

#[derive(Clone)]
enum Notification {
    Key(&'static str),
    All,
    Heartbeat(String),
    Disconnect,
}

struct State {
    server: broadcast::Sender<Notification>,
    is_down: bool,
    hangs: Option<Step>,
}

/// An address at which the test can stop, silence or replace the server.
#[derive(Clone)]
struct Database(Arc<Mutex<State>>);

impl Database {
    fn state(&self) -> std::sync::MutexGuard<'_, State> {
        self.0.lock().expect("no panic under the lock")
    }

    fn notify(&self, notification: Notification) {
        let _ = self.state().server.send(notification);
    }

    async fn reach(&self, step: Step) {
        if self.state().hangs == Some(step) {
            pending::<()>().await;
        }
    }
}

impl Feed for Database {
    type Control = (Self, broadcast::Sender<Notification>);
    type Listener = (Self, broadcast::Receiver<Notification>);

    fn address(&self) -> String {
        "simulated".to_owned()
    }

    async fn connect(&self) -> Result<Self::Control, Fault> {
        self.reach(Step::Connect).await;
        let state = self.state();
        if state.is_down {
            return Err(Fault::new(FaultKind::ServerDown, "connection refused"));
        }
        Ok((self.clone(), state.server.clone()))
    }

    async fn subscribe(&self, control: &mut Self::Control) -> Result<Self::Listener, Fault> {
        self.reach(Step::Subscribe).await;
        Ok((self.clone(), control.1.subscribe()))
    }
}

impl Control for (Database, broadcast::Sender<Notification>) {
    fn server(&self) -> &str {
        ""
    }

    async fn send(&mut self, text: &str) -> Result<(), Fault> {
        self.0.reach(Step::Send).await;
        let _ = self.1.send(Notification::Heartbeat(text.to_owned()));
        Ok(())
    }

    async fn check(&mut self) -> Result<Check, Fault> {
        self.0.reach(Step::Check).await;
        Ok(Check::default())
    }
}

impl Listener for (Database, broadcast::Receiver<Notification>) {
    async fn receive(&mut self) -> Result<Message, Fault> {
        let notification = self.1.recv().await;
        self.0.reach(Step::Receive).await;
        match notification {
            Ok(Notification::Key(key)) => Ok(Message::change(ChangeKind::Key, key)),
            Ok(Notification::All) => Ok(Message::change(ChangeKind::All, "")),
            Ok(Notification::Heartbeat(text)) => Ok(Message::Heartbeat(text)),
            Ok(Notification::Disconnect) | Err(_) => Err(Fault::connection("connection lost")),
        }
    }
}

/// Starts a follower, and waits until it publishes.
async fn start() -> (Database, Cache<u32>) {
    let state = State { server: broadcast::Sender::new(64), is_down: false, hangs: None };
    let database = Database(Arc::new(Mutex::new(state)));
    let mesh = Mesh::standalone("shop").start().await.expect("a standalone mesh");
    let (cache, feed) = (mesh.cache("users").expect("a valid name"), database.clone());
    tokio::spawn(async move { follow(feed, &mesh, "users", false).await });
    sleep(SETTLE).await;
    (database, cache)
}

/// Caches a value, and returns whether it is still there after `duration`.
async fn survives(cache: &Cache<u32>, duration: Duration) -> bool {
    assert!(cache.reserve("cached").fill(1));
    sleep(duration).await;
    cache.get("cached").is_some()
}

async fn assert_listens(database: &Database, cache: &Cache<u32>) {
    assert!(cache.reserve("changed").fill(1));
    database.notify(Notification::Key("changed"));
    assert!(survives(cache, ADDRESS_CHECK_INTERVAL * 3).await);
    assert_eq!(cache.get("changed"), None);
}

#[tokio::test(start_paused = true)]
async fn follower_invalidates_only_what_changed() {
    let (database, cache) = start().await;
    assert_listens(&database, &cache).await;
    database.notify(Notification::All);
    assert!(!survives(&cache, Duration::from_millis(1)).await);
}

#[tokio::test(start_paused = true)]
async fn follower_invalidates_periodically_while_any_step_hangs() {
    for step in [Step::Connect, Step::Subscribe, Step::Send, Step::Check, Step::Receive] {
        let (database, cache) = start().await;
        database.state().hangs = Some(step);
        if matches!(step, Step::Connect | Step::Subscribe) {
            database.notify(Notification::Disconnect);
        }
        assert!(!survives(&cache, DETECTION_MAX).await, "{step:?}");
        for _ in 0..10 {
            assert!(!survives(&cache, INVALIDATE_INTERVAL * 11 / 10).await, "{step:?}");
        }
        database.state().hangs = None;
        assert!(!survives(&cache, DETECTION_MAX).await, "{step:?}");
        assert_listens(&database, &cache).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
async fn follower_catches_up_after_an_outage_of_any_length() {
    for seconds in 1..SERVER_DOWN_GRACE.as_secs() {
        let (database, cache) = start().await;
        database.state().is_down = true;
        database.notify(Notification::Disconnect);
        assert!(survives(&cache, Duration::from_secs(seconds)).await, "{seconds} s");
        database.state().is_down = false;
        assert!(!survives(&cache, SETTLE).await, "{seconds} s");
    }
}

#[tokio::test(start_paused = true)]
async fn follower_invalidates_if_the_server_stays_down() {
    let (database, cache) = start().await;
    database.state().is_down = true;
    database.notify(Notification::Disconnect);
    assert!(!survives(&cache, SERVER_DOWN_GRACE + SETTLE).await);
    assert!(!survives(&cache, SETTLE).await);
}

#[tokio::test(start_paused = true)]
async fn follower_invalidates_if_sessions_are_shorter_than_an_election() {
    let (database, cache) = start().await;
    tokio::spawn(async move {
        loop {
            database.notify(Notification::Disconnect);
            sleep(Duration::from_secs(2)).await;
        }
    });
    for _ in 0..10 {
        assert!(!survives(&cache, SETTLE).await);
    }
}

#[tokio::test(start_paused = true)]
async fn follower_moves_with_the_address_while_the_old_server_runs() {
    let (database, cache) = start().await;
    database.state().server = broadcast::Sender::new(64);
    assert!(!survives(&cache, ADDRESS_CHECK_INTERVAL + SETTLE).await);
    assert_listens(&database, &cache).await;
}

#[tokio::test]
async fn heartbeat_channel_differs_between_regions() {
    let channel = async |region: &str| {
        let mesh = Mesh::builder("shop").bind(([127, 0, 0, 1], 0).into()).region(region);
        let mesh = mesh.start().await.expect("a free port");
        ChannelName::new(&mesh, "users", b"users").finish()
    };
    assert_eq!(channel("eu").await, channel("eu").await);
    assert_ne!(channel("eu").await, channel("us").await);
}

#[tokio::test]
async fn heartbeat_counts_only_from_a_member_that_saw_the_same_tables() {
    const RELEASED: &str = "beef 17 16 0";
    let start = async |name: &str, seed: Option<&Mesh>| {
        let builder = Mesh::builder("shop").name(name).bind(([127, 0, 0, 1], 0).into());
        builder.seeds(seed.map(|it| it.status().addr.to_string())).start().await.expect("a port")
    };
    let own = start("a", None).await;
    let (member, non_member) = (start("b", Some(&own)).await, start("b", None).await);
    own.wait_for(|status| status.members_alive == 2).await;
    let [own, member, non_member] = [&own, &member, &non_member].map(witness::Witness::new);
    let heartbeat = election::Heartbeat::decode(RELEASED).expect("a heartbeat");
    assert_eq!(election::Heartbeat::decode(&own.mark(heartbeat)), Some(heartbeat));
    assert!(own.counts(RELEASED));
    let counted = || [&own, &member, &non_member].map(|it| own.counts(&it.mark(heartbeat)));
    assert_eq!(counted(), [true, true, false]);
    own.observe(1);
    assert_eq!(counted(), [true, false, false]);
    member.observe(1);
    assert_eq!(counted(), [true, true, false]);
}
