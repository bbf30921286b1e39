//! Standbys, and commits that wait for them.

use std::thread::{self, JoinHandle};
use std::time::Duration;

use super::Database;

impl Database {
    /// Starts a standby called `name`, which applies each commit after `delay`.
    pub(crate) fn standby(&self, name: &str, delay: Duration) -> Self {
        let standby = Self { server: self.server.standby(delay) };
        standby.replicate(self, name);
        standby
    }

    /// Makes this standby stream from `upstream`.
    pub(crate) fn replicate(&self, upstream: &Self, name: &str) {
        self.set(&format!("primary_conninfo = '{}&application_name={name}'", upstream.url("weft")));
        upstream.wait_for(&format!(
            "count(*) = 1 FROM pg_stat_replication
             WHERE application_name = '{name}' AND state = 'streaming'"
        ));
    }

    /// Returns a position that follows every durable commit so far.
    pub(crate) fn position(&self) -> String {
        self.admin("SELECT pg_current_wal_flush_lsn()")
    }

    pub(crate) fn wait_for_replay(&self, position: &str) {
        self.wait_for(&format!("pg_last_wal_replay_lsn() >= '{position}'"));
    }

    pub(crate) fn pause_replay(&self) {
        self.admin("SELECT pg_wal_replay_pause()");
        self.wait_for("pg_get_wal_replay_pause_state() = 'paused'");
    }

    pub(crate) fn resume_replay(&self) {
        self.admin("SELECT pg_wal_replay_resume()");
    }

    /// Makes commits wait for these standbys. An empty list releases the waiting commits.
    pub(crate) fn require_standbys(&self, names: &str) {
        self.set(&format!("synchronous_standby_names = '{names}'"));
        // The checkpointer applies this setting for all sessions.
        self.admin("CHECKPOINT");
    }

    /// Runs `sql` as the application, and returns when its commit waits for a standby.
    #[track_caller]
    pub(crate) fn stall(&self, sql: &str) -> JoinHandle<String> {
        let (mut session, sql) = (self.session("writer"), sql.to_owned());
        let pid = session.run("SET lock_timeout = '1s'; SELECT pg_backend_pid()");
        let commit = thread::spawn(move || session.run(&sql));
        self.wait_for(&format!("wait_event = 'SyncRep' FROM pg_stat_activity WHERE pid = {pid}"));
        commit
    }
}
