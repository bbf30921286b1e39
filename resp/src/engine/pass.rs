//! The steps of one pass: applying what the mesh delivers, timers, and submitting the writes.
//!
//! One batch of writes is in flight at a time, while the next one accumulates in the journal.

use std::mem::take;
use std::time::Duration;

use weft::Replicated;
use weft::extension::{After, Change, ChangeKind, MemberId, Update};

use super::Engine;
use super::client::{Client, ClientId, Ending};
use crate::bugs::Bug;
use crate::config::{DATABASES, DatabaseSet, Eviction};
use crate::keyspace::{Keyspace, Retention};
use crate::leader::{Conditions, MAJORITY_WAIT, MINORITY_WAIT, Message, Vacancies};

/// The interval of the timers for requests, blocked clients and the election.
const TICK: Duration = Duration::from_millis(100);
/// How often a leader sends a message to each agent, to learn if it is still acknowledged.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
/// A longer interval between two passes is a pause, during which another agent may have led.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// The size of the journal at which further writes wait for the batch in flight.
const JOURNAL_BYTES_MAX: usize = 1 << 20;
/// How long a starting agent waits for the horizon, which a silent member holds back.
const CATCH_UP_MAX: Duration = Duration::from_secs(3);
/// How long a stopping agent waits for its consumers. They need a few round trips, but may be slow
/// to get the processor.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// How long leaving may take after that.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long both may take together, which leaves an agent time to save its snapshots.
const STOP_TIMEOUT: Duration = Duration::from_secs(4);
/// The first round of confirmations shows that no agent sends further requests, and the second that
/// all have their responses.
const FAREWELL_ROUNDS: u8 = 2;

/// How far the index is, relative to the mesh.
#[derive(Default)]
pub(super) struct Progress {
    is_open: bool,
    pub(super) is_loaded: bool,
    /// When the index was first built, until it has the writes that were in flight then.
    copied_at: Option<Duration>,
    /// The numbers of the last batch that was submitted, and of the last that is complete.
    submitted: u64,
    pub(super) completed: u64,
    /// Changes that wait for the journal to drain. Writes pause meanwhile, so these are the changes
    /// of at most two updates.
    deferred: Vec<Change>,
    /// Whether changes were lost, so that the index must be rebuilt.
    is_lagged: bool,
    /// Since when a replica may lack values until anti-entropy has run.
    pub(super) recovering_since: Option<Duration>,
    /// Whether a reply of the leader may reflect values that this agent has yet to copy.
    pub(super) is_behind: bool,
    /// Whether this agent started alone, and is copying the values of those that it has met.
    is_outdated: bool,
    /// Why this peer must not serve the replicated databases.
    pub(super) refusal: Option<String>,
    is_discovering: bool,
    vacancies: Vacancies,
    /// The index reflects every write that was acknowledged before this time.
    fresh_at: Option<Duration>,
    pub(super) is_stale: bool,
    /// Whether this pass has run so long that further requests wait for the next.
    pub(super) is_overdue: bool,
    next_tick: Duration,
    next_heartbeat: Duration,
    last_leader: Option<String>,
    /// When the agent was asked to stop. It begins to leave once its consumers are done.
    stopping_since: Option<Duration>,
    leaving: Option<Leaving>,
}

struct Leaving {
    deadline: Duration,
    /// The number of rounds of confirmations so far, and the `Sync` of the last.
    round: (u8, u64),
}

impl Progress {
    pub(super) const fn is_serving(&self) -> bool {
        self.is_loaded && self.copied_at.is_none() && self.refusal.is_none()
    }

    pub(super) const fn is_stopping(&self) -> bool {
        self.stopping_since.is_some()
    }

    pub(super) const fn is_leaving(&self) -> bool {
        self.leaving.is_some()
    }
}

impl Engine {
    /// Loads the databases from their synchronised replicas.
    pub(crate) fn open(&mut self, databases: &[Replicated<Vec<u8>>]) {
        assert_eq!(databases.len(), DATABASES, "every database needs a replica");
        for database in databases {
            self.extension.follow(database);
        }
        self.progress.is_open = true;
        self.agreement.namespaces = databases.iter().map(|it| it.namespace().to_owned()).collect();
        self.compare_settings();
        for member in self.election.members().collect::<Vec<_>>() {
            self.announce_settings(member);
        }
    }

    pub(crate) fn begin_pass(&mut self, unix_ms: i64) {
        let mut update = self.extension.poll();
        // After the poll, so that no update from after a pause is mistaken for one from before it.
        let now = self.check_for_pause();
        (self.now, self.progress.is_overdue) = (now, false);
        self.keyspace.set_time(now, unix_ms);
        self.keyspace.events = self.config.keyspace_events;

        if update.is_discarded {
            self.abandon_writes();
        }
        // If a pause delays these writes, they must not overwrite those of a successor.
        if self.keyspace.journal_bytes() == 0 {
            self.keyspace.journal().set_read_point(update.read_point);
            self.keyspace.journal().discard_if_suspended();
            if Bug::VersionsLateWrites.is(self.election.bug) {
                self.keyspace.take_journal();
            }
        }

        self.update_standing(&mut update);
        if update.spans_regions {
            self.observe_regions(&update.changes);
        }
        self.keyspace.set_seen_versions(|db| self.extension.provisional_version(db));
        self.apply_changes(update.changes, update.is_lagged);
        if self.is_current() {
            self.keyspace.restore_displaced();
            self.announce_changes(None);
        }
        self.extra_output_bytes = self.keyspace.used_bytes().min(self.extra_output_bytes_max());
        if self.is_current() && take(&mut self.agreement.is_inheriting) {
            self.inherit_data();
        }
        self.update_staleness(update.horizon);
        if !self.extension.is_writing() && self.progress.completed < self.progress.submitted {
            self.complete_batch();
        }
        update.events.into_iter().for_each(|event| self.handle_event(event));
        self.finish_loading(update.horizon);
        self.election.set_unreachable(&update.unreachable, now);
        self.step_election();
        self.choose_packing(update.spans_regions);
        // Whenever a command could run next, even if the journal is full for now.
        if self.election.is_leader() && self.is_current() && !self.progress.is_outdated {
            self.keyspace.overrule_lone_edits(|db, key| self.extension.stored(db, key));
            self.announce_changes(None);
        }
        if now >= self.progress.next_tick {
            self.tick();
        }
        if update.is_stopped {
            self.leave();
            self.hand_over(now);
        }
        self.run_waiting();
    }

    pub(crate) fn end_pass(&mut self) {
        self.run_waiting();
        if !self.extension.is_writing() && self.can_execute() {
            self.keyspace.continue_work();
            self.step_deletions();
        }
        if !self.extension.is_writing() && self.keyspace.journal_bytes() > 0 {
            self.progress.submitted += 1;
            self.extension.write(self.keyspace.take_journal());
        }
        self.step_draining();
        self.step_election();
        self.step_leaving();
        self.step_census();
        self.send_broadcasts();
        self.continue_backups();
        self.report_reads();
    }

    /// Returns how long the next pass can wait if nothing happens.
    pub(crate) fn timeout(&self) -> Duration {
        if self.progress.is_overdue
            || !self.runnable.is_empty()
            || self.backups.iter().any(|it| self.can_continue_backup(it))
        {
            return Duration::ZERO;
        }
        let stale_at = self.stale_at().filter(|_| !self.progress.is_stale);
        let timers = stale_at.into_iter().chain(self.requests.retry_at(self.now));
        timers.fold(self.progress.next_tick, Duration::min).saturating_sub(self.now)
    }

    /// Stops serving blocking pops, and hands over once the consumers are done with their items.
    ///
    /// A popped item exists only in its consumer, which may need further commands on any connection
    /// to keep it. Celery, for example, then records the job as unacknowledged, and drops it if
    /// that fails or if another of its connections closes first.
    pub(crate) fn leave(&mut self) {
        self.progress.stopping_since.get_or_insert(self.now);
        self.step_draining();
    }

    /// Returns whether this agent still takes new connections and commands.
    pub(crate) const fn is_accepting(&self) -> bool {
        !self.progress.is_leaving()
    }

    fn step_draining(&mut self) {
        if let Some(since) = self.progress.stopping_since
            && !self.progress.is_leaving()
            && (self.now >= since + DRAIN_TIMEOUT || !self.clients.iter().any(Client::is_consuming))
        {
            // A pause of the process must not use up the time for the handover.
            let drained = self.now.saturating_sub(since).min(DRAIN_TIMEOUT);
            self.hand_over(self.now + LEAVE_TIMEOUT.min(STOP_TIMEOUT.saturating_sub(drained)));
        }
    }

    /// Stops taking commands, finishes those in flight and hands over the leadership.
    fn hand_over(&mut self, deadline: Duration) {
        if let Some(leaving) = &mut self.progress.leaving {
            leaving.deadline = deadline;
            return;
        }
        self.progress.leaving = Some(Leaving { deadline, round: (0, 0) });
        self.election.leave();
        self.clients.select(|_| true).into_iter().for_each(|id| self.close(id, Ending::AfterReply));
    }

    pub(crate) fn has_left(&self) -> bool {
        let Some(Leaving { deadline, round }) = self.progress.leaving else { return false };
        let has_handed_over = round.0 > FAREWELL_ROUNDS && self.election.has_successor();
        self.now >= deadline
            || has_handed_over && self.clients.len() == 0
            || Bug::SkipsHandover.is(self.election.bug)
    }

    /// Stops executing writes if the process was suspended since the pass began. Returns the time.
    pub(super) fn check_for_pause(&mut self) -> Duration {
        let now = self.extension.now();
        if now > self.now + PAUSE_MIN {
            self.election.on_pause();
        }
        now
    }

    /// Returns whether this agent can execute a write now.
    pub(super) fn can_execute(&self) -> bool {
        self.election.is_leader()
            && self.is_current()
            && !self.progress.is_outdated
            && self.progress.refusal.is_none()
            && !self.progress.is_overdue
            && self.keyspace.journal_bytes() < JOURNAL_BYTES_MAX
    }

    /// Returns whether reads go to the leader, because this agent is still copying its values.
    pub(super) fn forwards_reads(&self) -> bool {
        (self.progress.is_behind || self.progress.is_outdated)
            && !Bug::ReadsWhileBehind.is(self.election.bug)
            && self.election.followed().is_some_and(|leader| self.election.is_reachable(leader))
    }

    /// Returns whether the index equals the replica.
    pub(super) fn is_idle(&self) -> bool {
        self.is_current() && self.current_batch() == self.progress.completed
    }

    /// Returns whether the index reflects all changes that the mesh has delivered.
    fn is_current(&self) -> bool {
        self.progress.deferred.is_empty() && !self.progress.is_lagged
    }

    /// Returns the number of the batch that completes all writes so far.
    pub(super) fn current_batch(&self) -> u64 {
        self.progress.submitted + u64::from(self.keyspace.journal_bytes() > 0)
    }

    /// Holds a client's output from offset `start` until the writes so far are complete.
    pub(super) fn hold_reply(&mut self, id: ClientId, start: usize) {
        let batch = self.current_batch();
        if batch > self.progress.completed {
            let output = &mut self.clients[id].output;
            if !output.is_held() {
                self.held.push(id);
            }
            output.hold(start, batch);
        }
    }

    pub(super) fn send(&mut self, to: MemberId, message: &Message, after: After) {
        self.extension.send(to, message.encode(), after);
    }

    /// Tells watchers, blocked clients and tracking clients about the keys that have changed.
    /// `writer` is the client whose command changed them, if it is known.
    pub(super) fn announce_changes(&mut self, writer: Option<ClientId>) {
        if self.keyspace.touched().is_empty() {
            return;
        }
        let mut touched = take(self.keyspace.touched());
        // A client does not know what its write has evicted.
        let writer = writer.filter(|_| !touched.has_evictions());
        touched.drain(|db, key| {
            self.watches.touch(db, key, &self.keyspace);
            self.blocked.touch(db, key);
            match key {
                Some(key) => self.invalidate_key(key, writer),
                None => self.invalidate_all(),
            }
        });
        for (db, key) in take(&mut touched.streams) {
            self.blocked.touch(db, Some(&key));
            self.invalidate_key(&key, writer);
        }
        *self.keyspace.touched() = touched;
    }

    fn report_reads(&mut self) {
        let evicts = self.keyspace.agreed_limit.is_some_and(|it| it.1 != Eviction::NoEviction);
        let leader =
            self.election.followed().filter(|&it| evicts && self.election.is_reachable(it));
        self.keyspace.reports_reads = leader.is_some() && !Bug::HidesReads.is(self.election.bug);
        if let Some((reads, leader)) = self.keyspace.take_reads().zip(leader) {
            self.send(leader, &Message::Reads(reads), After::Nothing);
        }
    }

    /// Takes in how this agent's replicas stand relative to the others.
    fn update_standing(&mut self, update: &mut Update) {
        let progress = &mut self.progress;
        if update.was_suspended || update.is_outdated && !progress.is_outdated {
            self.election.step_back();
        }
        progress.recovering_since =
            update.is_recovering.then(|| progress.recovering_since.unwrap_or(self.now));
        progress.is_behind &= update.is_recovering;
        (progress.is_outdated, progress.is_discovering) =
            (update.is_outdated, update.is_discovering);
        progress.refusal = update.refusal.take();
        let is_follower = self.election.followed().is_some();
        if update.changes.iter().any(|change| change.is_own || is_follower) {
            self.election.on_write();
        }
        let wait_if = |applies, wait| if applies { wait } else { Duration::ZERO };
        // This agent cannot tell whether the link to another region works.
        let all = self.election.uncertainty().max(wait_if(update.spans_regions, MAJORITY_WAIT));
        if all.is_zero() != self.keyspace.retention.all.is_zero() || update.is_lagged {
            self.extension.remember_deletions(!all.is_zero());
        }
        let inherited = wait_if(update.is_provisional, MINORITY_WAIT);
        // A lone starter has just copied the data of others, perhaps in another region.
        let is_shared = self.election.members().next().is_some();
        let has_written = self.progress.submitted > self.regions.batches;
        let only_copies = !is_shared && !has_written && !update.changes.is_empty();
        self.agreement.is_inheriting |=
            only_copies || inherited < self.keyspace.retention.inherited;
        let awaits_entries = update.is_recovering || update.spans_regions;
        // While agents are missing, `all` covers any that have left too.
        let has_vacancy = all.is_zero()
            && self.progress.vacancies.update(self.election.members().count(), self.now);
        let elements = wait_if(has_vacancy, MAJORITY_WAIT);
        // A database that regions share can meet another replica although the others never do.
        let alone = DatabaseSet::of(|db| update.provisional & 1 << db != 0);
        self.keyspace.retention =
            Retention { all, elements, inherited, alone, is_shared, awaits_entries };
    }

    /// Withdraws all writes that a suspension has kept from the mesh. Another agent may have led
    /// since, and the requests behind them may have timed out.
    fn abandon_writes(&mut self) {
        self.keyspace.take_journal();
        self.served.refuse_after(self.progress.completed);
        // Their replies are already encoded. Repeating the commands is safe.
        for id in take(&mut self.held) {
            if self.clients.get(id).is_some() {
                self.close(id, Ending::Now);
            }
        }
    }

    fn apply_changes(&mut self, mut changes: Vec<Change>, is_lagged: bool) {
        let is_only_echoes = self.is_current() && !is_lagged && Keyspace::are_echoes(&changes);
        self.progress.is_lagged |= is_lagged && self.progress.is_open;
        let is_busy = self.extension.is_writing() || self.keyspace.journal_bytes() > 0;
        if is_busy && !is_only_echoes {
            return self.progress.deferred.append(&mut changes);
        }
        if !is_only_echoes {
            self.served.caught_up.clear();
        }
        if !self.progress.deferred.is_empty() {
            changes.splice(..0, take(&mut self.progress.deferred));
        }
        if take(&mut self.progress.is_lagged) {
            return self.reload();
        }
        let is_message = |change: &mut Change| matches!(change.kind, ChangeKind::Published { .. });
        let messages: Vec<Change> = changes.extract_if(.., is_message).collect();
        let is_observed =
            !(self.watches.is_empty() && self.blocked.is_empty() && self.tracked.is_empty());
        self.keyspace.replay(changes, self.election.is_leader(), is_observed);
        self.announce_changes(None);
        for Change { namespace, kind, is_own } in messages {
            if let ChangeKind::Published { key, message } = kind
                && let Some((key, message)) = self.fragments.add((key, message), self.now)
            {
                if !is_own {
                    self.keyspace.note_event(&key, &message);
                }
                self.deliver(namespace, &key, &message);
            }
        }
    }

    /// Builds the index from the replicas.
    fn reload(&mut self) {
        if self.progress.is_loaded {
            tracing::warn!("the Redis server fell behind the mesh and rebuilds its index");
            // They have missed messages, and can only learn that by losing their connections.
            let subscribers = self.clients.select(|client| client.subscription_count() > 0);
            subscribers.into_iter().for_each(|id| self.close(id, Ending::AfterReply));
        }
        for db in 0..DATABASES {
            self.keyspace.reload(db, |visit| {
                self.extension.scan(db, |entry, deadline| {
                    self.regions.observe(db, &entry, deadline);
                    visit(entry, deadline);
                });
            });
            self.announce_changes(None);
        }
        if !self.progress.is_loaded {
            (self.agreement.is_inheriting, self.progress.is_loaded) = (true, true);
            // A new deployment has copied nothing, and need not wait.
            self.progress.copied_at =
                (self.keyspace.used_bytes() > 0).then(|| self.extension.now());
        }
        self.compare_regions();
    }

    /// Ends loading once the index is whole. The copy and the scan of the replicas each take their
    /// entries at different moments, and the other agents' records complete those transactions.
    fn finish_loading(&mut self, horizon: Option<Duration>) {
        let is_alone = !self.progress.is_discovering && self.election.members().next().is_none();
        let (now, is_current) = (self.now, self.is_current());
        self.progress.copied_at.take_if(|&mut at| {
            is_alone
                || is_current && horizon > Some(at)
                || now >= at + CATCH_UP_MAX
                || Bug::ServesTornCopy.is(self.election.bug)
        });
    }

    fn complete_batch(&mut self) {
        self.progress.completed = self.progress.submitted;
        for id in take(&mut self.held) {
            let Some(client) = self.clients.get_mut(id) else { continue };
            client.output.release(self.progress.completed);
            if client.output.is_held() {
                self.held.push(id);
            }
            self.mark_ready(id);
        }
        self.send_responses();
    }

    fn update_staleness(&mut self, horizon: Option<Duration>) {
        if self.config.max_staleness.is_none() {
            return;
        }
        // The horizon covers records, but not values that anti-entropy has yet to bring.
        if self.is_current() && self.progress.recovering_since.is_none() {
            self.progress.fresh_at = self.progress.fresh_at.max(horizon);
        }
        let is_stale = self.stale_at().is_none_or(|at| self.now >= at)
            && !Bug::IgnoresStaleness.is(self.election.bug);
        if is_stale && !self.progress.is_stale {
            self.invalidate_all();
        }
        self.progress.is_stale = is_stale;
    }

    /// Returns when reads must stop. A tenth of the bound is left for the flush to reach clients.
    fn stale_at(&self) -> Option<Duration> {
        let bound = self.config.max_staleness?;
        Some(self.progress.fresh_at?.saturating_add(bound - bound / 10))
    }

    fn step_election(&mut self) {
        let conditions = Conditions {
            own: self.extension.id(),
            is_loaded: self.progress.is_serving(),
            is_idle: self.is_idle(),
            recovering_since: self.progress.recovering_since,
            is_discovering: self.progress.is_discovering,
        };
        self.election.step(self.now, conditions);
        for (to, message, after) in take(&mut self.election.outbox) {
            self.send(to, &message, after);
        }
        if !self.election.is_chosen() {
            self.watches.clear();
        }
        if let Some(leader) = self.leader_name()
            && self.progress.last_leader.as_deref() != Some(leader)
        {
            tracing::info!(leader, "the Redis databases have a new leader");
            let previous = self.progress.last_leader.replace(leader.to_owned());
            self.counters.leader_changes += u64::from(previous.is_some());
        }
    }

    fn step_leaving(&mut self) {
        let Some(Leaving { deadline, round: (count, number) }) = self.progress.leaving else {
            return;
        };
        if self.now >= deadline {
            return self.expire_requests(Duration::MAX);
        }
        let is_confirmed = self.confirmations(number) == self.election.ranked().count();
        if count <= FAREWELL_ROUNDS && is_confirmed && self.is_idle() && self.served.is_empty() {
            let round = (count + 1, self.start_sync());
            self.progress.leaving = Some(Leaving { deadline, round });
            self.step_leaving();
        }
    }

    fn tick(&mut self) {
        self.progress.next_tick = self.now + TICK;
        self.expire_requests(self.now);
        for id in
            self.clients.select(|client| client.blocked.is_some() || client.tracking.is_some())
        {
            self.expire_block(id);
            self.poll_parked(id);
            self.release_undecided(id);
        }
        for id in self.clients.select(|client| client.lingers_until.is_some()) {
            self.mark_ready(id);
        }
        self.monitor.sample(self.now, self.counters.commands, self.keyspace.used_bytes());
        self.fragments.prune(self.now);
        self.served.transfers.prune(self.now);
        self.prune_settings();
        self.compare_regions();
        self.observe_refusals();
        if self.election.is_chosen() && self.is_outvoted() {
            self.election.step_back();
        }
        if self.election.is_chosen() && self.now >= self.progress.next_heartbeat {
            self.progress.next_heartbeat = self.now + HEARTBEAT_INTERVAL - TICK;
            // The channel itself keeps probing an agent that does not answer.
            let agents = self.election.ranked().filter(|&id| self.election.is_reachable(id));
            agents.collect::<Vec<_>>().into_iter().for_each(|id| self.send_clock(id));
        }
        if self.can_execute() {
            if self.is_idle() && self.progress.recovering_since.is_none() {
                self.keyspace.delete_incomplete();
            }
            self.keyspace.publish_missed_expiries();
            self.keyspace.sweep();
            self.renew_notices();
            self.announce_changes(None);
        }
        if self.can_execute() || self.election.followed_name().is_some() {
            self.keyspace.prune_expiries();
        }
    }

    /// Runs everything that has waited and can proceed.
    fn run_waiting(&mut self) {
        self.check_for_pause();
        self.serve_requests();
        self.route_unsent();
        loop {
            self.wake_blocked();
            self.step_syncs();
            self.step_surveys();
            #[cfg(feature = "strong")]
            self.step_strong();
            if self.runnable.is_empty() {
                return;
            }
            for id in take(&mut self.runnable) {
                if self.clients.get(id).is_some() {
                    self.run_client(id);
                }
            }
        }
    }
}
