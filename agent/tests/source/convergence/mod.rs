//! Caches without expiry equal the database after random writes, migrations and faults.

mod reader;
mod writer;

use std::net::SocketAddr;
use std::time::Duration;

use rand::seq::SliceRandom as _;
use weft_test_support::proxy::Proxy;
use weft_test_support::{seeds, wait_until};

use self::reader::Reader;
use self::writer::Writer;
use crate::agents::Agent;
use crate::harness::{
    Config, Database, Deployment, USERS, block_on, is_publisher, join, url, users,
    wait_for_recovery,
};
use crate::support::TIMEOUT;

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
    Promote,
}

const PHASES: [Phase; 11] = [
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
    Phase::Promote,
];

#[test]
fn caches_equal_the_database_after_each_phase() {
    for seed in seeds::sweep(0..1) {
        let mut app = Deployment::new(USERS, &[users()]);
        let proxy = block_on(Proxy::start(app.database.server.addr().port()));
        let addr = SocketAddr::from(([127, 0, 0, 1], proxy.port()));
        app.config = Config::new(&url("follower", addr), &app.tables);
        let other = join("other", Some(app.mesh.status().addr));
        let readers = [&app.mesh, &other].map(|mesh| Reader::start(mesh, url("writer", addr)));
        let followers = ["first", "second"].map(|name| app.follower(name)).into();
        let mut run = Run { readers, followers, proxy, app, writer: Writer::new(seed) };

        let mut phases = PHASES;
        phases.shuffle(&mut run.writer.0);
        run.settle();
        for phase in phases {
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
    readers: [Reader; 2],
    /// The publisher is first.
    followers: Vec<Agent>,
    /// The primary's address, which a promotion moves.
    proxy: Proxy,
    app: Deployment,
    writer: Writer,
}

impl Run {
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
            Phase::Promote => {
                let standby = Database { server: self.app.database.server.standby(Duration::ZERO) };
                assert_eq!(standby.admin("SELECT pg_promote()"), "t");
                // The caches load writes that the new primary never receives.
                self.write();
                self.compare();
                self.app.database = standby;
                self.proxy.redirect(self.app.database.server.addr().port());
                self.write();
            }
        }
    }

    fn write(&mut self) {
        self.writer.burst(&self.app.database);
    }

    fn compare(&self) {
        let mut session = self.app.database.session("writer");
        self.readers.iter().for_each(|reader| reader.assert_converges(&mut session));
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
