//! Every way in which a service changes the database. Inner entries are always invalidated first.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use super::checker::Change;
use super::database::Failure;
use super::plan::{Incident, MS, Plan, SECOND};
use super::schema::{CACHES, Kind, Row, Value, team, team_name};
use super::service::{Role, Service};
use crate::cache::{GroupWrite, Write, WriteError};
use crate::ops::Invalidate;
use crate::sim::links::nanos;
use crate::sim::wake_flag::lock;

/// A write continues after its automatic announcement has timed out, which takes longer than this.
const ANNOUNCEMENT_MAX: Duration = Duration::from_millis(850);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Way {
    WriteThrough,
    Write,
    WriteCascade,
    Group,
    // These invalidate after the commit.
    Keys,
    Cascade,
    Prefix,
    Tag,
    Revoke,
}

impl Way {
    /// Returns the ways that reach all entries of a row under `plan`.
    pub(super) fn available(plan: &Plan) -> Vec<Self> {
        // Only `announce_writes` makes `write_through` announce.
        let lacks_setting = plan.calls_announce && plan.repeat_after.is_some();
        let ways: [(bool, &[Self]); 5] = [
            (true, &[Self::Write, Self::Write, Self::Group, Self::Keys, Self::Prefix]),
            (!plan.writes_attach && !lacks_setting, &[Self::WriteThrough; 2]),
            (plan.dependencies, &[Self::WriteCascade, Self::Cascade]),
            (plan.tags, &[Self::Tag; 3]),
            // `repeat_after` does not cover leases.
            (plan.leases && plan.repeat_after.is_none(), &[Self::Revoke; 2]),
        ];
        ways.into_iter().filter(|it| it.0).flat_map(|it| it.1).copied().collect()
    }

    const fn has_guards(self) -> bool {
        matches!(self, Self::WriteThrough | Self::Write | Self::WriteCascade | Self::Group)
    }

    fn is_held(self, plan: &Plan) -> bool {
        plan.holds_invalidations && self != Self::Revoke
    }

    /// Returns whether a commit that lands after its caller has gone is still invalidated.
    pub(super) fn survives_cancellation(self, service: &Service) -> bool {
        (self.has_guards() || self.is_held(&service.context.plan))
            && (service.role != Role::Job || service.announces())
    }
}

/// A change in progress, which tells the checker when it ends or is cancelled.
pub(super) struct Transaction<'a> {
    service: &'a Arc<Service>,
    way: Way,
    rows: Range<Row>,
    /// Its position among the checker's changes.
    index: usize,
    began: Duration,
}

enum Guard {
    One(Write<Value>),
    Group(GroupWrite<Value>),
}

impl<'a> Transaction<'a> {
    /// Changes a row or its team. Returns `None` if that failed or the outcome is unknown.
    pub(super) async fn run(service: &'a Arc<Service>, way: Way, row: Row) -> Option<()> {
        let transaction = Self::begin(service, way, row);
        let result = if way.has_guards() {
            transaction.write().await
        } else {
            transaction.invalidate().await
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
        let is_broad = matches!(way, Way::Group | Way::Prefix | Way::Tag | Way::Revoke);
        let (rows, began) =
            (if is_broad { team(row) } else { row..row + 1 }, service.context.now());
        let changes = &mut lock(&service.context.checker).changes;
        changes.push(Change {
            writer: service.id,
            rows: rows.clone(),
            way: format!("{way:?}"),
            began,
            announced: None,
            lands: None,
            ended: None,
            failure: Some(Failure::Unknown),
        });
        Self { service, way, rows, index: changes.len() - 1, began }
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
            let Plan { failures, rollbacks, incident, .. } = service.context.plan;
            let result = if failures + rollbacks > 0.0 || incident == Some(Incident::Outage) {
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
            match guards.remove(0) {
                Guard::One(write) if service.context.chance(0.3) => write.invalidate(),
                Guard::One(write) => _ = write.commit(value, &options).await,
                Guard::Group(write) if service.context.chance(plan.failures) => write.invalidate(),
                Guard::Group(write) => {
                    let values = self.rows.clone().map(|row| Some(Value::new(value.version, row)));
                    write.insert_with_options(values, &options);
                }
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
        // `cascade` cannot wait for the acknowledgement of what it announces.
        let is_cascade = self.way == Way::WriteCascade;
        if service.announces() && (context.plan.calls_announce || is_cascade) {
            for guard in &*guards {
                match guard {
                    Guard::One(write) => write.announce().await.map_err(unknown)?,
                    Guard::Group(write) => write.announce().await.map_err(unknown)?,
                }
            }
        }
        // A cascade has no write of the dependent entry.
        if !is_cascade && context.chance(context.plan.rollbacks) {
            for _ in 0..2 {
                let kind = context.pick(context.plan.kinds);
                let read = Arc::clone(service).read_uncommitted(kind, row);
                drop(service.mesh.runtime().timeout(SECOND, read).await);
                service.sleep(context.time(MS..200 * MS)).await;
            }
            return Err(context.pick(&[Failure::Refused, Failure::Refused, Failure::Unknown]));
        }
        self.commit().await.map(|version| Value::new(version, row))
    }

    async fn invalidate(&self) -> Result<(), Failure> {
        let Service { mesh, context, .. } = &**self.service;
        if self.service.announces() {
            // The recipe for HTTP and the command line.
            for kind in self.kinds() {
                self.invalidation(kind).acked(1).timeout(SECOND).await.map_err(unknown)?;
            }
        }
        let kinds = self.kinds().filter(|_| self.way.is_held(&context.plan));
        let mut held = Vec::from_iter(kinds.map(|kind| self.invalidation(kind).repeat_on_drop()));
        let result = self.commit().await;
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
    async fn commit(&self) -> Result<u64, Failure> {
        let (service, context) = (self.service, &self.service.context);
        // A job's transactions time out, so that its announcements cover them if it is killed.
        let deadline = match (service.role, context.plan.repeat_after) {
            (Role::Job, Some(delay)) => self.began + ANNOUNCEMENT_MAX.min(delay - context.plan.lag),
            (Role::Job, None) => self.began + SECOND,
            _ => Duration::MAX,
        };
        let now = context.now();
        let (lands, failure) = lock(&context.database).commit(self.rows.clone(), now, deadline);
        {
            let change = &mut lock(&context.checker).changes[self.index];
            (change.announced, change.lands) = (service.announces().then_some(now), lands);
        }
        let (Some(lands), None) = (lands, failure) else {
            return Err(failure.unwrap_or(Failure::Unknown));
        };
        if self.way.survives_cancellation(service)
            && context.chance(context.plan.cancellation / 3.0)
        {
            return Err(Failure::Unknown);
        }
        // The response follows the commit even on the fastest clock.
        service.sleep((lands - now) * 10 / 9 + context.pick(&[1, 1, 40]) * MS).await;
        Ok(nanos(lands))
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
