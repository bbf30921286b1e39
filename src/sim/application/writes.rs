//! Every way in which a service changes the database. Inner entries are always invalidated first.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use super::checker::Change;
use super::plan::{MS, Plan, SECOND};
use super::schema::{CACHES, Kind, Row, Value, team, team_name};
use super::service::{Role, Service};
use crate::cache::{GroupWrite, Write};
use crate::ops::Invalidate;
use crate::sim::links::nanos;
use crate::sim::wake_flag::lock;

/// `write_through` continues after an announcement has timed out, which takes longer than this.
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
        let ways: [(bool, &[Self]); 5] = [
            (true, &[Self::Write, Self::Write, Self::Group, Self::Keys, Self::Prefix]),
            (!plan.writes_attach, &[Self::WriteThrough; 2]),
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
        if way.has_guards() { transaction.write().await } else { transaction.invalidate().await }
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

    async fn write(&self) -> Option<()> {
        let (service, row) = (self.service, self.rows.start);
        // On cancellation, these are dropped in order, and after the write of `write_through`.
        let mut guards = Vec::new();
        for kind in self.kinds() {
            let (cache, key) = (service.cache(kind), kind.key(row));
            guards.push(match self.way {
                Way::Group => Guard::Group(cache.begin_write_all(self.keys(kind)).await.ok()?),
                Way::WriteCascade => Guard::One(cache.begin_write(key).await.ok()?.cascade()),
                _ => Guard::One(cache.begin_write(key).await.ok()?),
            });
        }
        let change = || async {
            for guard in guards.iter().take(if service.announces() { usize::MAX } else { 0 }) {
                match guard {
                    Guard::One(write) => write.announce().await.map_err(drop)?,
                    Guard::Group(write) => write.announce().await.map_err(drop)?,
                }
            }
            self.commit().await.map(|version| Value::new(version, row)).ok_or(())
        };
        let value = if self.way == Way::WriteThrough {
            service.cache(Kind::User).write_through(Kind::User.key(row), change).await.ok()?
        } else {
            change().await.ok()?
        };
        for kind in self.kinds() {
            self.pause().await;
            let plan = &service.context.plan;
            let options = plan.attachments(kind, self.rows.clone()).filter(|_| plan.writes_attach);
            let options = options.unwrap_or_default();
            match guards.remove(0) {
                Guard::One(write) if service.context.chance(0.3) => write.invalidate(),
                Guard::One(write) => _ = write.commit(value, &options).await,
                Guard::Group(write) => {
                    let values = self.rows.clone().map(|row| Some(Value::new(value.version, row)));
                    write.insert_with_options(values, &options);
                }
            }
        }
        Some(())
    }

    async fn invalidate(&self) -> Option<()> {
        let Service { mesh, context, .. } = &**self.service;
        if self.service.announces() {
            // The recipe for HTTP and the command line.
            for kind in self.kinds() {
                self.invalidation(kind).acked(1).timeout(SECOND).await.ok()?;
            }
        }
        let kinds = self.kinds().filter(|_| self.way.is_held(&context.plan));
        let mut held = Vec::from_iter(kinds.map(|kind| self.invalidation(kind).repeat_on_drop()));
        self.commit().await?;
        for kind in self.kinds() {
            self.pause().await;
            if !held.is_empty() {
                held.remove(0).await.ok()?;
            } else if self.way == Way::Revoke && kind == Kind::User {
                let lease = mesh.lease(CACHES[0], team_name(self.rows.start));
                lease.revoke().await.ok()?;
            } else if context.chance(0.2) {
                drop(self.invalidation(kind));
            } else {
                self.invalidation(kind).await.ok()?;
            }
        }
        Some(())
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
        if self.service.context.chance(0.3) { invalidation.soft() } else { invalidation }
    }

    /// Returns the new version, or `None` if the transaction timed out or lost its connection.
    async fn commit(&self) -> Option<u64> {
        let (service, context) = (self.service, &self.service.context);
        // A job's transactions time out, so that its announcements cover them if it is killed.
        let deadline = match (service.role, context.plan.repeat_after) {
            (Role::Job, Some(delay)) => self.began + ANNOUNCEMENT_MAX.min(delay - context.plan.lag),
            (Role::Job, None) => self.began + SECOND,
            _ => Duration::MAX,
        };
        let now = context.now();
        let lands = lock(&context.database).commit(self.rows.clone(), now, deadline)?;
        {
            let change = &mut lock(&context.checker).changes[self.index];
            (change.announced, change.lands) = (service.announces().then_some(now), Some(lands));
        }
        if self.way.survives_cancellation(service)
            && context.chance(context.plan.cancellation / 3.0)
        {
            return None;
        }
        // The response follows the commit even on the fastest clock.
        service.sleep((lands - now) * 10 / 9 + context.pick(&[1, 1, 40]) * MS).await;
        Some(nanos(lands))
    }

    /// Sometimes waits, so that the records of one change travel in separate packets.
    async fn pause(&self) {
        self.service.sleep(self.service.context.pick(&[0, 2]) * MS).await;
    }
}

impl Drop for Transaction<'_> {
    fn drop(&mut self) {
        let context = &self.service.context;
        lock(&context.checker).changes[self.index].ended = Some(context.now());
    }
}
