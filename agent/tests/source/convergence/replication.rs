//! The phases in which a standby lags, stops or is promoted.

use weft_test_support::wait_until;

use super::Run;
use crate::agents::Agent;
use crate::harness::{Database, Mode, is_publisher};
use crate::support::TIMEOUT;

impl Run {
    /// Runs `fault` while a reader has old rows that only a repeat removes.
    pub(super) fn pause_replay(&mut self, fault: impl FnOnce(&mut Self)) {
        // A repeat's position follows its commit, and a pause between the two would hold it back.
        self.far().wait_for_replay(&self.app.database.position());
        self.compare();
        self.far().pause_replay();
        self.write();
        fault(self);
        self.app.wait_for_notifications();
        self.readers[0].assert_converges(&self.app.database);
        self.readers[2].assert_converges(self.far());
        self.far().resume_replay();
    }

    /// Stops the standby between two commits, where the repeats of the latest ones are still due.
    pub(super) fn pause_replay_amid_writes(&mut self) {
        let position = self.app.database.position();
        self.write();
        self.far().wait_for_replay(&position);
        self.far().pause_replay();
        self.app.wait_for_notifications();
        self.readers[0].assert_converges(&self.app.database);
        self.readers[2].wait_until_full();
        self.far().resume_replay();
    }

    pub(super) fn kill_publisher_before_repeats(&mut self) {
        self.app.wait_for_checkpoint();
        let mut killed = None;
        self.pause_replay(|run| {
            run.app.wait_for_checkpoint();
            killed = Some(run.followers.remove(0).kill());
            wait_until("the other takes over", TIMEOUT, || is_publisher(&run.followers[0]));
        });
        self.compare();
        self.followers.extend(killed.map(Agent::start));
    }

    /// Fails if a follower publishes a commit before it is visible: the primary's reader then
    /// reloads the old rows, and no standby replays anything that could cause a repeat.
    pub(super) fn stall_commit(&mut self) {
        self.compare();
        self.standbys[0].server.crash();
        self.far().pause_replay();
        let primary = &self.app.database;
        let commit = primary.stall("UPDATE users SET name = name || '?'");
        // In the other mode, the stalled commit blocks every notification.
        if self.app.mode == Mode::Log {
            self.app.wait_for_notifications();
        }
        self.readers[0].assert_converges(primary);
        primary.require_standbys("");
        commit.join().expect("the commit succeeds");
        self.readers[0].assert_converges(primary);

        self.far().resume_replay();
        self.standbys[0].server.restart();
        primary.require_standbys("near");
    }

    /// Promotes the synchronous standby, which stays in `standbys` of the followers' file.
    pub(super) fn promote(&mut self) {
        let promoted = self.standbys.remove(0);
        self.far().replicate(&promoted, "far");
        self.app.database.require_standbys("");
        assert_eq!(promoted.admin("SELECT pg_promote()"), "t");
        // A cache loads writes that the new primary never receives.
        self.write();
        self.readers[0].assert_converges(&self.app.database);
        self.app.database = promoted;
        self.proxy.redirect(self.app.database.server.addr().port());
        self.write();
    }

    fn far(&self) -> &Database {
        self.standbys.last().expect("the asynchronous standby stays")
    }
}
