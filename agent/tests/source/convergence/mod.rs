//! Caches without expiry equal the database after random writes, migrations and faults.
//!
//! One reader loads from the primary, one from a synchronous standby, and one from an asynchronous
//! standby that lags.

mod reader;
mod replication;
mod writer;

use std::net::SocketAddr;
use std::thread;
use std::time::Duration;

use rand::seq::SliceRandom as _;
use weft::Mesh;
use weft_test_support::proxy::Proxy;
use weft_test_support::{seeds, wait_until};

use self::reader::Reader;
use self::writer::Writer;
use crate::agents::Agent;
use crate::harness::{
    Config, Database, Deployment, Mode, USERS, block_on, in_both_modes, is_publisher, join, url,
    users, wait_for_recovery,
};
use crate::support::TIMEOUT;

in_both_modes!(
    caches_equal_the_database_after_migrations_and_faults_of_followers,
    caches_equal_the_database_after_faults_of_servers,
);

/// Longer than a reader takes to reload, so that it gets the old row without a repeat.
const REPLAY_DELAY: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug)]
enum Phase {
    Migrate(&'static str),
    DisableTriggers,
    KillPublisher,
    KillAll,
    FreezePublisher,
    FreezeAll,
    /// Replaces the only follower that knows the catalog from before a migration.
    MigrateDuringTakeover,
    ChangeMode(Mode),
    PauseReplay,
    PauseReplayAmidWrites,
    KillPublisherBeforeRepeats,
    StallCommit,
    Promote,
}

const PHASES: [Phase; 10] = [
    Phase::Migrate("TRUNCATE users"),
    Phase::Migrate("ALTER TABLE users ADD age int DEFAULT 7"),
    Phase::Migrate("ALTER TABLE users ALTER id TYPE bigint USING id + 1"),
    Phase::Migrate(
        "ALTER TABLE users RENAME team TO squad; UPDATE users SET squad = squad / 2;
         ALTER TABLE users RENAME squad TO team",
    ),
    Phase::DisableTriggers,
    Phase::KillPublisher,
    Phase::KillAll,
    Phase::FreezePublisher,
    Phase::FreezeAll,
    Phase::MigrateDuringTakeover,
];

fn caches_equal_the_database_after_migrations_and_faults_of_followers(mode: Mode) {
    sweep(mode, &PHASES, &[]);
}

fn caches_equal_the_database_after_faults_of_servers(mode: Mode) {
    let phases = [Phase::PauseReplay, Phase::StallCommit, Phase::KillPublisherBeforeRepeats];
    sweep(mode, &phases, &[Phase::Promote, Phase::PauseReplay, Phase::PauseReplayAmidWrites]);
}

#[test]
fn caches_equal_the_database_after_each_change_of_mode() {
    sweep(Mode::Log, &[], &[Phase::ChangeMode(Mode::Notify), Phase::ChangeMode(Mode::Log)]);
}

/// Runs `shuffled` in a random order, and then `last`.
fn sweep(mode: Mode, shuffled: &[Phase], last: &[Phase]) {
    for seed in seeds::sweep(0..1) {
        let mut run = Run::start(mode, seed);
        let mut phases = shuffled.to_vec();
        phases.shuffle(&mut run.writer.0);
        run.settle();
        for &phase in phases.iter().chain(last) {
            eprintln!("seed {seed}: {phase:?}");
            run.write();
            run.inject(phase);
            run.compare();
            // These writes follow the phase's flushes, so they need their keys and tags.
            run.settle();
            run.write();
            run.compare();
        }
    }
}

struct Run {
    /// The first loads from the primary, and the last from the asynchronous standby.
    readers: [Reader; 3],
    _peers: [Mesh; 2],
    /// The publisher is first.
    followers: Vec<Agent>,
    /// The primary's address, which a promotion moves.
    proxy: Proxy,
    /// The synchronous standby until its promotion, and the asynchronous one.
    standbys: Vec<Database>,
    app: Deployment,
    writer: Writer,
}

impl Run {
    fn start(mode: Mode, seed: u64) -> Self {
        let mut app = Deployment::new_in(mode, USERS, &[users()]);
        let standbys = [("near", Duration::ZERO), ("far", REPLAY_DELAY)]
            .map(|(name, delay)| app.database.standby(name, delay));
        app.database.require_standbys("near");
        let proxy = block_on(Proxy::start(app.database.server.addr().port()));
        let addr = SocketAddr::from(([127, 0, 0, 1], proxy.port()));
        app.config = Config::with(mode, &url("follower", addr), &standbys, &app.tables);
        let peers = ["near", "far"].map(|name| join(name, Some(app.mesh.status().addr)));
        let readers = [
            Reader::start("the primary", &app.mesh, url("writer", addr)),
            Reader::start("the near standby", &peers[0], standbys[0].url("writer")),
            Reader::start("the far standby", &peers[1], standbys[1].url("writer")),
        ];
        let followers = ["first", "second"].map(|name| app.follower(name)).into();
        let (standbys, writer) = (standbys.into(), Writer::new(seed));
        Self { readers, _peers: peers, followers, proxy, standbys, app, writer }
    }

    fn inject(&mut self, phase: Phase) {
        match phase {
            Phase::Migrate(sql) => {
                self.app.database.admin(sql);
                self.write();
            }
            Phase::DisableTriggers => {
                self.app.database.admin("ALTER TABLE users DISABLE TRIGGER USER");
                self.write();
                self.app.database.psql(&self.app.config.script()).succeeds();
            }
            Phase::KillPublisher => {
                let spec = self.followers.remove(0).kill();
                self.write();
                self.compare();
                self.followers.push(Agent::start(spec));
            }
            Phase::KillAll => {
                let specs: Vec<_> = self.followers.drain(..).map(Agent::kill).collect();
                self.write();
                self.followers.extend(specs.into_iter().map(Agent::start));
            }
            Phase::FreezePublisher => {
                self.followers[0].pause();
                self.write();
                self.compare();
                self.followers[0].resume();
                self.write();
            }
            Phase::FreezeAll => {
                self.followers.iter().for_each(Agent::pause);
                self.write();
                self.followers.iter().for_each(Agent::resume);
            }
            Phase::MigrateDuringTakeover => {
                let standby = self.followers.remove(1).kill();
                self.followers[0].pause();
                self.app.database.admin("ALTER TABLE users ALTER name TYPE text USING name || '!'");
                self.followers.push(Agent::start(standby));
                let publisher = self.followers.remove(0).kill();
                self.followers.push(Agent::start(publisher));
            }
            Phase::ChangeMode(mode) => self.change_mode(mode),
            Phase::PauseReplay => self.pause_replay(|_| ()),
            Phase::PauseReplayAmidWrites => self.pause_replay_amid_writes(),
            Phase::KillPublisherBeforeRepeats => self.kill_publisher_before_repeats(),
            Phase::StallCommit => self.stall_commit(),
            Phase::Promote => self.promote(),
        }
    }

    /// Follows the guide, and compares the caches after each step.
    fn change_mode(&mut self, mode: Mode) {
        let url = url("follower", SocketAddr::from(([127, 0, 0, 1], self.proxy.port())));
        self.app.mode = mode;
        self.app.config = Config::with(mode, &url, &self.standbys, &self.app.tables);
        self.run_during_writes(&self.app.config.script());
        for name in ["first", "second"] {
            self.compare();
            assert!(self.followers.remove(0).terminate(TIMEOUT).success());
            self.write();
            self.followers.push(self.app.follower(&format!("{name}-{mode:?}")));
            self.write();
        }
        self.compare();
        let warnings = self.app.config.check().stderr;
        let removals = warnings.lines().map(|line| line.split_once(", run ").expect(line).1);
        self.run_during_writes(&Vec::from_iter(removals).join(";\n"));
        let triggers = "SELECT count(*) FROM pg_trigger WHERE tgrelid = 'users'::regclass";
        assert_eq!(self.app.database.admin(triggers), "1");
    }

    fn run_during_writes(&mut self, script: &str) {
        let database = &self.app.database;
        thread::scope(|scope| {
            let running = scope.spawn(|| database.psql(script).succeeds());
            while !running.is_finished() {
                self.writer.burst(database);
            }
        });
        self.write();
    }

    fn write(&mut self) {
        self.writer.burst(&self.app.database);
    }

    fn compare(&self) {
        self.readers.iter().for_each(|reader| reader.assert_converges(&self.app.database));
    }

    fn settle(&mut self) {
        self.followers.iter().for_each(wait_for_recovery);
        wait_until("exactly one follower publishes", TIMEOUT, || {
            self.followers.reverse();
            is_publisher(&self.followers[0]) && !is_publisher(&self.followers[1])
        });
        self.app.wait_for_catalog_check();
    }
}
