//! A database with triggers and an application peer, with assertions about invalidations.
//!
//! To prove that an entry survives, a test must know that the follower has nothing left to publish.
//! Two more mapped tables serve as barriers: one for notifications, and one for catalog checks.

use std::cell::Cell;

use weft::Mesh;
use weft_test_support::wait_until;

use super::{Config, Database, Entries, Mode, is_publisher, join, table, wait_for_recovery};
use crate::agents::Agent;
use crate::support::TIMEOUT;

/// The table of most tests.
pub(crate) const USERS: &str = "
    CREATE TABLE users (id int PRIMARY KEY, team int, name text);
    INSERT INTO users VALUES (1, 10, 'Ada'), (2, 20, 'Bob'), (3, 30, 'Cy');";

const BARRIERS: &str = "CREATE TABLE row_barrier (id int); CREATE TABLE catalog_barrier (id int);";

/// An entry that only a flush removes.
const UNTOUCHED: &str = "#untouched";

/// Two suffice. The others allow for probes, and for the standby's first check of the catalog.
const HEARTBEATS_UNTIL_CHECKPOINT: usize = 7;

/// Returns the mapping of [`USERS`].
pub(crate) fn users() -> String {
    table("users", "users", &["{id}"], &["team:{team}"])
}

pub(crate) struct Deployment {
    pub(crate) mode: Mode,
    pub(crate) database: Database,
    pub(crate) config: Config,
    pub(crate) tables: Vec<String>,
    pub(crate) mesh: Mesh,
    row_barrier: Entries,
    catalog_barrier: Entries,
    /// Each barrier has its own row, so that the repeat of an earlier one cannot pass for it.
    barrier_rows: Cell<u32>,
}

impl Deployment {
    pub(crate) fn new(schema: &str, tables: &[String]) -> Self {
        Self::new_in(Mode::Notify, schema, tables)
    }

    pub(crate) fn followed(schema: &str, tables: &[String]) -> (Self, Agent, Entries) {
        Self::followed_in(Mode::Notify, schema, tables)
    }

    /// Creates the schema and its triggers, but starts no follower.
    pub(crate) fn new_in(mode: Mode, schema: &str, tables: &[String]) -> Self {
        let database = mode.database(&format!("{BARRIERS}{schema}"));
        let barriers = ["row_barrier", "catalog_barrier"];
        let tables = [tables, &barriers.map(|name| table(name, name, &["{id}"], &[]))].concat();
        let config = Config::with(mode, &database.url("follower"), &[], &tables);
        database.psql(&config.script()).succeeds();
        let mesh = join("application", None);
        let [row_barrier, catalog_barrier] = barriers.map(|name| Entries::new(&mesh, name));
        let barrier_rows = Cell::new(0);
        Self { mode, database, config, tables, mesh, row_barrier, catalog_barrier, barrier_rows }
    }

    /// Also starts a publishing follower, and the cache of the namespace `users`.
    pub(crate) fn followed_in(
        mode: Mode,
        schema: &str,
        tables: &[String],
    ) -> (Self, Agent, Entries) {
        let deployment = Self::new_in(mode, schema, tables);
        let cache = Entries::new(&deployment.mesh, "users");
        let follower = deployment.follower("first");
        deployment.settle(&follower);
        (deployment, follower, cache)
    }

    pub(crate) fn follower(&self, name: &str) -> Agent {
        Agent::start(self.config.agent(name).with("--seed", self.mesh.status().addr))
    }

    /// Waits until `follower` publishes, and its flushes for earlier events have arrived.
    #[track_caller]
    pub(crate) fn settle(&self, follower: &Agent) {
        wait_until("the follower stops flushing", TIMEOUT, || {
            wait_for_recovery(follower);
            wait_until("the follower publishes", TIMEOUT, || is_publisher(follower));
            self.row_barrier.fill(&[UNTOUCHED]);
            self.wait_for_catalog_check();
            self.row_barrier.has(UNTOUCHED)
        });
    }

    /// Waits until the invalidations for all earlier DDL and commits have arrived.
    #[track_caller]
    pub(crate) fn wait_for_catalog_check(&self) {
        let truncate = || self.database.admin("TRUNCATE catalog_barrier");
        self.catalog_barrier.loses(&[UNTOUCHED], truncate);
        self.wait_for_notifications();
    }

    /// Waits until a second follower has received a checkpoint, after which its buffer has no gap.
    pub(crate) fn wait_for_checkpoint(&self) {
        self.database.wait_for(match self.mode {
            Mode::Notify => "count(*) >= 4 FROM pg_stat_activity WHERE usename = 'follower'",
            Mode::Log => "count(confirmed_flush_lsn) = 2 FROM pg_replication_slots",
        });
        // Each heartbeat takes a transaction ID, and the application is idle.
        let next = "pg_snapshot_xmax(pg_current_snapshot())::text::bigint";
        let start = self.database.admin(&format!("SELECT {next}"));
        self.database.wait_for(&format!("{next} >= {start} + {HEARTBEATS_UNTIL_CHECKPOINT}"));
    }

    /// Resumes the replay of a paused standby, and waits for all of its repeats.
    #[track_caller]
    pub(crate) fn resume_and_wait_for_repeats(&self, standby: &Database) {
        self.wait_for_notifications();
        self.row_barrier.loses(&[&self.barrier_rows.get().to_string()], || standby.resume_replay());
    }

    /// Asserts that `action` invalidates the entries `names`, without a flush.
    #[track_caller]
    pub(crate) fn invalidates<T>(
        &self,
        cache: &Entries,
        names: &[&str],
        action: impl FnOnce() -> T,
    ) {
        cache.fill(&[UNTOUCHED]);
        cache.loses(names, action);
        self.wait_for_notifications();
        assert!(cache.has(UNTOUCHED), "a flush instead of the invalidation of {names:?}");
    }

    /// Asserts that `action` flushes `cache`, but not all of the source's namespaces.
    #[track_caller]
    pub(crate) fn flushes<T>(&self, cache: &Entries, action: impl FnOnce() -> T) {
        self.row_barrier.fill(&[UNTOUCHED]);
        cache.loses(&[UNTOUCHED], action);
        self.wait_for_catalog_check();
        assert!(self.row_barrier.has(UNTOUCHED), "another table's namespace was flushed");
    }

    /// Asserts that an update of [`USERS`] invalidates its key and tag, without a flush.
    #[track_caller]
    pub(crate) fn assert_follows_users(&self, cache: &Entries) {
        let update = || self.database.write("UPDATE users SET name = name || '.' WHERE id = 1");
        self.invalidates(cache, &["1", "#team:10"], update);
    }

    /// Waits until the invalidations for all earlier commits have arrived.
    #[track_caller]
    pub(crate) fn wait_for_notifications(&self) {
        // The first row can share a batch with earlier changes, and overtake them within it.
        for _ in 0..2 {
            self.barrier_rows.update(|rows| rows + 1);
            let id = self.barrier_rows.get().to_string();
            let insert =
                format!("SET synchronous_commit = local; INSERT INTO row_barrier VALUES ({id})");
            self.row_barrier.loses(&[&id], || self.database.write(&insert));
        }
    }
}
