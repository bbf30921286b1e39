//! Every way in which a service changes the database. Inner entries are always invalidated first.

use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::checker::Connection;
use super::database::Failure;
use super::plan::{MS, Plan, Repeat, SECOND};
use super::schema::{CACHES, Kind, Row, Value, Way, team, team_name};
use super::service::{Role, Service};
use crate::cache::{GroupWrite, Write, WriteError, Written};
use crate::ops::Invalidate;
use crate::sim::links::nanos;
use crate::sim::wake_flag::lock;

impl Way {
    /// Returns the ways of a service that concern all entries of a row.
    pub(super) fn available(service: &Service) -> Vec<Self> {
        let plan = &service.context.plan;
        // Neither repeats nor intents cover leases.
        let can_revoke = plan.lag.is_zero()
            && !matches!(plan.repeat, Repeat::After(_))
            && !service.may_be_killed();
        let ways: [(bool, &[Self]); 7] = [
            (true, &[Self::Write, Self::Write, Self::Group, Self::Keys, Self::Prefix]),
            // `write_through` cannot announce.
            (!plan.writes_attach && !plan.omits_intents, &[Self::WriteThrough; 2]),
            (plan.dependencies, &[Self::WriteCascade, Self::Cascade]),
            (plan.tags, &[Self::Tag; 3]),
            (plan.leases && can_revoke, &[Self::Revoke; 2]),
            (plan.invalidates_early, &[Self::Early]),
            (plan.bypasses, &[Self::Bypass]),
        ];
        ways.into_iter().filter(|it| it.0).flat_map(|it| it.1).copied().collect()
    }

    /// Returns the rows that a change of `row` includes.
    pub(super) const fn rows(self, row: Row) -> Range<Row> {
        match self {
            Self::Group | Self::Prefix | Self::Tag | Self::Revoke => team(row),
            _ => row..row + 1,
        }
    }

    const fn is_write(self) -> bool {
        matches!(self, Self::WriteThrough | Self::Write | Self::WriteCascade | Self::Group)
    }

    /// Returns whether a write or a held invalidation is open during the commit. Such a change can
    /// be cancelled, and can read its own rows.
    pub(super) fn is_guarded(self, service: &Service) -> bool {
        let plan = &service.context.plan;
        // With `repeat_after`, a job can instead invalidate before the commit too.
        let is_held = plan.holds_invalidations
            || service.role == Role::Job
                && plan.kills_jobs
                && !matches!(plan.repeat, Repeat::After(_));
        self.is_write() || is_held && !matches!(self, Self::Revoke | Self::Early | Self::Bypass)
    }
}

/// Where a transaction waits, until a drill lets it continue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Breakpoint {
    #[default]
    None,
    BeforeCommit,
    AfterCommit,
}

/// A change in progress, which tells the checker when it ends or is cancelled.
pub(super) struct Transaction<'a> {
    service: &'a Arc<Service>,
    way: Way,
    rows: Range<Row>,
    /// Its position among the checker's changes.
    index: usize,
    began: Duration,
    breakpoint: Arc<Mutex<Breakpoint>>,
}

/// The notice that other peers got before a commit.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Notice {
    None,
    Intents,
    /// Intents, for which `announce` has succeeded.
    Announcement,
    /// Acknowledged invalidations, whose repeats must follow the commit.
    Invalidations,
}

enum Guard {
    One(Write<Value>),
    Group(GroupWrite<Value>),
}

impl<'a> Transaction<'a> {
    /// Changes a row or its team. Returns `None` if that failed or the outcome is unknown.
    pub(super) async fn run(service: &'a Arc<Service>, way: Way, row: Row) -> Option<()> {
        Self::run_to(service, way, row, Arc::default()).await
    }

    /// Like [`run`](Self::run), but waits for as long as it is at the `breakpoint`.
    pub(super) async fn run_to(
        service: &'a Arc<Service>,
        way: Way,
        row: Row,
        breakpoint: Arc<Mutex<Breakpoint>>,
    ) -> Option<()> {
        let mut transaction = Self::begin(service, way, row);
        transaction.breakpoint = breakpoint;
        let result = match way {
            Way::Bypass => transaction.commit(Notice::None).await.map(drop),
            _ if way.is_write() => transaction.write().await,
            _ => transaction.invalidate().await,
        };
        lock(&service.context.checker).changes[transaction.index].failure = result.err();
        result.ok()
    }

    /// Begins a write of one entry, and fails before it reaches the others or the database.
    pub(super) async fn abandon(service: &'a Arc<Service>, kind: Kind, row: Row) {
        let _transaction = Self::begin(service, Way::Write, row);
        drop(service.cache(kind).begin_write(kind.key(row)).await);
    }

    fn begin(service: &'a Arc<Service>, way: Way, row: Row) -> Self {
        let began = service.context.now();
        let index = lock(&service.context.checker).begin_change(service.id, way, row, began);
        Self { service, way, rows: way.rows(row), index, began, breakpoint: Arc::default() }
    }

    /// Returns the kinds of entry that need their own call.
    fn kinds(&self) -> impl Iterator<Item = Kind> {
        let covered = match self.way {
            Way::WriteThrough => Some(Kind::User),
            Way::WriteCascade | Way::Cascade | Way::Tag | Way::Revoke => Some(Kind::Summary),
            _ => None,
        };
        self.service.context.plan.kinds.iter().copied().filter(move |&it| Some(it) != covered)
    }

    fn keys(&self, kind: Kind) -> Vec<String> {
        self.rows.clone().map(|row| kind.key(row)).collect()
    }

    async fn write(&self) -> Result<(), Failure> {
        let (service, row) = (self.service, self.rows.start);
        // On cancellation, these are dropped in order, and after the write of `write_through`.
        let mut guards = Vec::new();
        let change = self.change(&mut guards);
        let result = if self.way == Way::WriteThrough {
            let (cache, key) = (service.cache(Kind::User), Kind::User.key(row));
            let plan @ Plan { failures, rollbacks, .. } = &service.context.plan;
            let result = if failures + rollbacks > 0.0 || plan.counts_queries() {
                cache.write_through_or_cancel(key, || change, |&it| it == Failure::Refused).await
            } else {
                cache.write_through(key, || change).await
            };
            result.map_err(|error| match error {
                WriteError::Source(failure) | WriteError::Unchanged(failure) => failure,
                _ => Failure::Unknown,
            })
        } else {
            change.await
        };
        if matches!(result, Err(Failure::Refused)) {
            guards.drain(..).for_each(|guard| match guard {
                Guard::One(write) => write.cancel(),
                Guard::Group(write) => write.cancel(),
            });
        }
        let value = result?;
        for kind in self.kinds() {
            self.pause().await;
            let plan = &service.context.plan;
            let options = plan.attachments(kind, self.rows.clone()).filter(|_| plan.writes_attach);
            let options = options.unwrap_or_default();
            let mut written = None;
            match guards.remove(0) {
                Guard::One(write) if service.context.chance(0.3) => write.invalidate(),
                Guard::One(write) => written = write.commit(value, &options).await.ok(),
                Guard::Group(write) if service.context.chance(plan.failures) => write.invalidate(),
                Guard::Group(write) => {
                    let values = self.rows.clone().map(|row| Some(Value::new(value.version, row)));
                    written = Some(write.insert_with_options(values, &options));
                }
            }
            if kind == Kind::User && written == Some(Written::Stored) {
                lock(&service.context.checker).changes[self.index].is_stored = true;
            }
        }
        Ok(())
    }

    /// Begins the writes in `guards`, and changes the database.
    async fn change(&self, guards: &mut Vec<Guard>) -> Result<Value, Failure> {
        let (service, context, row) = (self.service, &self.service.context, self.rows.start);
        for kind in self.kinds() {
            let (cache, key) = (service.cache(kind), kind.key(row));
            let guard = match self.way {
                Way::Group => cache.begin_write_all(self.keys(kind)).await.map(Guard::Group),
                Way::WriteCascade => {
                    cache.begin_write(key).await.map(|it| Guard::One(it.cascade()))
                }
                _ => cache.begin_write(key).await.map(Guard::One),
            };
            guards.push(guard.map_err(unknown)?);
        }
        // `cascade` cannot wait for the acknowledgement of its wider intent.
        let announces =
            service.announces() || self.way == Way::WriteCascade && service.may_be_killed();
        for guard in guards.iter().filter(|_| announces) {
            match guard {
                Guard::One(write) => write.announce().await.map_err(unknown)?,
                Guard::Group(write) => write.announce().await.map_err(unknown)?,
            }
        }
        if context.chance(context.plan.rollbacks) {
            return Err(self.roll_back().await);
        }
        let notice = match self.way {
            // Its own write has only an intent.
            Way::WriteThrough => Notice::Intents,
            _ if announces => Notice::Announcement,
            _ if context.plan.omits_intents => Notice::None,
            _ => Notice::Intents,
        };
        self.commit(notice).await.map(|version| Value::new(version, row))
    }

    /// Reads the changed row through the caches, in this task or in others, and rolls back.
    async fn roll_back(&self) -> Failure {
        let (service, context) = (self.service, &self.service.context);
        let runtime = service.mesh.runtime();
        let connection = Connection { change: self.index, is_spawned: context.chance(0.5) };
        // Twelve reads use up the private loads.
        let (reads, pause_max) = context.pick(&[(2, 200 * MS), (2, 200 * MS), (12, 50 * MS)]);
        for _ in 0..reads {
            let kind = context.pick(context.plan.kinds);
            let read = Arc::clone(service).read_uncommitted(kind, self.rows.start, connection);
            if connection.is_spawned {
                drop(runtime.timeout(SECOND, runtime.spawn(read)).await);
            } else {
                drop(runtime.timeout(SECOND, read).await);
            }
            service.sleep(context.time(MS..pause_max)).await;
        }
        context.pick(&[Failure::Refused, Failure::Refused, Failure::Unknown])
    }

    async fn invalidate(&self) -> Result<(), Failure> {
        let (service, Service { mesh, context, .. }) = (self.service, &**self.service);
        let is_guarded = self.way.is_guarded(service);
        let rolls_back = is_guarded && context.chance(context.plan.rollbacks);
        let mut held = Vec::new();
        let notice = if is_guarded {
            let waits = service.may_be_killed() || context.chance(0.7);
            for kind in self.kinds() {
                if rolls_back {
                    // A guard keeps loads private only in a cache that is open.
                    service.cache(kind);
                }
                let invalidation = self.invalidation(kind);
                held.push(if waits {
                    invalidation.begin().await
                } else {
                    invalidation.repeat_on_drop()
                });
            }
            Notice::Intents
        } else if self.way == Way::Early || service.role == Role::Job && context.plan.kills_jobs {
            for kind in self.kinds() {
                self.invalidation(kind).acked(1).timeout(SECOND).await.map_err(unknown)?;
            }
            Notice::Invalidations
        } else {
            Notice::None
        };
        if self.way == Way::Early {
            service.sleep(context.time(MS..200 * MS)).await;
            return self.commit(notice).await.map(drop);
        }
        let result =
            if rolls_back { Err(self.roll_back().await) } else { self.commit(notice).await };
        if result == Err(Failure::Refused) {
            held.drain(..).for_each(|it| drop(it.cancel_on_drop()));
        }
        result?;
        for kind in self.kinds() {
            self.pause().await;
            if !held.is_empty() {
                held.remove(0).await.map_err(unknown)?;
            } else if self.way == Way::Revoke && kind == Kind::User {
                let lease = mesh.lease(CACHES[0], team_name(self.rows.start));
                lease.revoke().await.map_err(unknown)?;
            } else if context.chance(0.2) {
                drop(self.invalidation(kind));
            } else {
                self.invalidation(kind).await.map_err(unknown)?;
            }
        }
        Ok(())
    }

    /// Goes through the mesh, so the cache need not be open.
    fn invalidation(&self, kind: Kind) -> Invalidate<'a, String> {
        let (mesh, cache, row) = (&self.service.mesh, CACHES[kind.cache()], self.rows.start);
        let invalidation = match self.way {
            Way::Cascade => mesh.invalidate(cache, kind.key(row)).cascade(),
            Way::Prefix => mesh.invalidate_prefix(cache, kind.prefix(row)),
            Way::Tag => mesh.invalidate_tag(cache, team_name(row)),
            _ => mesh.invalidate_keys(cache, self.keys(kind)),
        };
        // Soft and hard invalidations of a key are separate writes in doubt, with separate costs.
        let context = &self.service.context;
        if context.plan.incident.is_none() && context.chance(0.3) {
            invalidation.soft()
        } else {
            invalidation
        }
    }

    /// Returns the new version.
    async fn commit(&self, notice: Notice) -> Result<u64, Failure> {
        let (service, context) = (self.service, &self.service.context);
        self.wait_at(Breakpoint::BeforeCommit).await;
        let deadline = match (notice, context.plan.repeat_delay()) {
            // The transaction times out, so that the replicas have its change before the repeats.
            (Notice::Invalidations, Some(delay)) => {
                self.began + SECOND.min(delay - context.plan.lag)
            }
            _ => Duration::MAX,
        };
        let now = context.now();
        let (lands, failure) = lock(&context.database).commit(self.rows.clone(), now, deadline);
        {
            let checker = &mut *lock(&context.checker);
            let is_unanswered = checker.callers[service.id].unanswered.is_some_and(|at| at < now);
            let change = &mut checker.changes[self.index];
            change.lands = lands;
            change.has_intents = matches!(notice, Notice::Intents | Notice::Announcement);
            change.is_cut_off = notice == Notice::Intents && is_unanswered;
            change.invalidated_early = (notice == Notice::Invalidations).then_some(now);
        }
        let (Some(lands), None) = (lands, failure) else {
            return Err(failure.unwrap_or(Failure::Unknown));
        };
        if self.way.is_guarded(service) && context.chance(context.plan.cancellation / 3.0) {
            return Err(Failure::Unknown);
        }
        // The response follows the commit even on the fastest clock.
        service.sleep((lands - now) * 10 / 9 + context.pick(&[1, 1, 40]) * MS).await;
        self.wait_at(Breakpoint::AfterCommit).await;
        Ok(nanos(lands))
    }

    async fn wait_at(&self, breakpoint: Breakpoint) {
        while *lock(&self.breakpoint) == breakpoint {
            self.service.sleep(20 * MS).await;
        }
    }

    /// Sometimes waits, so that the records of one change travel in separate packets.
    async fn pause(&self) {
        self.service.sleep(self.service.context.pick(&[0, 2]) * MS).await;
    }
}

/// The application does not tell an error of the cache from one of its commit.
fn unknown<E>(_: E) -> Failure {
    Failure::Unknown
}

impl Drop for Transaction<'_> {
    fn drop(&mut self) {
        let context = &self.service.context;
        lock(&context.checker).changes[self.index].ended = Some(context.now());
    }
}
