//! One process of the application: its caches, and every way to load their entries.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::checker::{Caller, Connection, Read};
use super::context::Context;
use super::costs::{Call, OnDrop, Query};
use super::plan::{LOAD_TIMEOUT, MS, Repeat, SECOND};
use super::schema::{CACHES, Kind, Row, UNCOMMITTED, Value, team};
use crate::cache::{Answer, Cache, Load, Loaded};
use crate::loading::LoadingCache;
use crate::mesh::Mesh;
use crate::publish::EntryOptions;
use crate::sim::wake_flag::lock;
use crate::types::{Codec, CodecError, Raw};

/// Precedes a service's number. With names of this length, a seed lists only some of 16 members.
pub(super) const NAME_PREFIX: &str = "checkout-service-7d9f8b6c5d-";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// Runs until the end.
    Server,
    /// Writes for a moment, and then leaves or is killed.
    Job,
    /// A server that only reads, and stands in for 0.1.3: it has no repeats and no time to live.
    Released,
}

pub(super) struct Service {
    /// Also the number of its process and its host.
    pub(super) id: usize,
    pub(super) role: Role,
    pub(super) region: usize,
    pub(super) mesh: Mesh,
    pub(super) context: Arc<Context>,
    /// Whether it accepts requests.
    pub(super) is_serving: AtomicBool,
    /// How often its writes have been polled.
    pub(super) write_steps: AtomicUsize,
    caches: [OnceLock<Handles>; 2],
}

type Handles = (Cache<Value>, Option<LoadingCache<Value>>);

impl Service {
    pub(super) fn new(context: Arc<Context>, mesh: Mesh, role: Role, region: usize) -> Arc<Self> {
        let id = lock(&context.checker).callers.len();
        lock(&context.checker).callers.push(Caller {
            region,
            started: context.now(),
            stays: role != Role::Job,
            is_released: role == Role::Released,
            loses_records: role == Role::Job && context.plan.kills_jobs,
            ..Caller::default()
        });
        let (is_serving, write_steps, caches) = (true.into(), 0.into(), Default::default());
        Arc::new(Self { id, role, region, mesh, context, is_serving, write_steps, caches })
    }

    pub(super) fn announces(&self) -> bool {
        match self.role {
            Role::Server => self.context.plan.servers_announce,
            Role::Job => self.context.plan.jobs_announce,
            Role::Released => false,
        }
    }

    /// Returns whether its process may end at any step of a write.
    pub(super) fn may_be_killed(&self) -> bool {
        let plan = &self.context.plan;
        plan.drill.is_some() || self.role == Role::Job && plan.kills_jobs
    }

    pub(super) async fn sleep(&self, time: Duration) {
        self.mesh.runtime().sleep(time).await;
    }

    /// Returns the cache for a kind of entry, which is opened on first use.
    pub(super) fn cache(self: &Arc<Self>, kind: Kind) -> &Cache<Value> {
        &self.handles(kind).0
    }

    fn handles(self: &Arc<Self>, kind: Kind) -> &Handles {
        self.caches[kind.cache()].get_or_init(|| self.open(kind.cache()))
    }

    fn open(self: &Arc<Self>, index: usize) -> Handles {
        let (plan, settings) = (&self.context.plan, self.context.plan.caches[index]);
        lock(&self.context.checker).callers[self.id].opened[index] = Some(self.context.now());
        let builder = self.mesh.cache_builder::<Value>(CACHES[index]).capacity(1_024);
        let mut builder = builder.stale_while_revalidate(settings.keeps_stale);
        if let Some(bound) = plan.max_staleness {
            builder = builder.max_staleness(bound);
        }
        let is_released = self.role == Role::Released;
        match if is_released { Repeat::Disabled } else { plan.repeat } {
            Repeat::Unset => {}
            Repeat::After(delay) => builder = builder.repeat_after(delay),
            Repeat::Disabled => builder = builder.repeat_after(Duration::ZERO),
        }
        if plan.omits_intents {
            builder = builder.write_intents(false);
        }
        if settings.pushes {
            builder = builder.push(Raw);
        }
        if settings.refreshes {
            builder = builder.time_to_live(100 * SECOND);
        } else if is_released {
            builder = builder.time_to_live(Duration::MAX);
        }
        if plan.limits_loads {
            builder = builder.load_timeout(LOAD_TIMEOUT);
        }
        if !settings.has_loader {
            return (builder.build().expect("valid settings"), None);
        }
        let service = Arc::downgrade(self);
        let mut builder = builder.loader(move |load: Load<Value>| {
            let service = service.upgrade().expect("a service outlives its tasks");
            // A refresh relies on the attachments of the entry that it replaces.
            let attaches = !settings.refreshes || load.stale().is_none();
            service.answer(load, attaches, None)
        });
        if settings.refreshes {
            builder = builder.refresh_ahead(0.002);
        }
        if settings.shares_loads {
            builder = builder.once_per_cluster(ValueCodec);
        }
        if plan.trouble > 0.0 {
            builder = builder.hard_timeout(LOAD_TIMEOUT);
        }
        let loading = builder.build().expect("valid settings");
        (Cache::clone(&loading), Some(loading))
    }

    /// Reads an entry in a random way and checks it. Returns `None` if it is marked as stale.
    pub(super) async fn read(self: &Arc<Self>, kind: Kind, row: Row) -> Option<Value> {
        self.read_with(kind, row, self.context.plan.attachments(kind, row..row + 1)).await
    }

    /// Reads an innermost entry from a place in the application that does not know of its tag.
    pub(super) async fn read_plainly(self: &Arc<Self>, row: Row) -> Option<Value> {
        self.read_with(Kind::User, row, None).await
    }

    async fn read_with(
        self: &Arc<Self>,
        kind: Kind,
        row: Row,
        options: Option<EntryOptions>,
    ) -> Option<Value> {
        let ((cache, loading), key) = (self.handles(kind), kind.key(row));
        let may_be_plain = self.may_be_plain(kind);
        let is_plain = may_be_plain && options.is_none();
        // `get` cannot ask for a tag.
        let can_look_up = !may_be_plain || is_plain;
        let (this, began) = (Arc::clone(self), self.context.now());
        let fresh = |loaded: Loaded<Value>| loaded.stale.is_none().then_some(loaded.value);
        if kind == Kind::User {
            lock(&self.context.costs).begin_read(Call { service: self.id, row, began });
        }
        let timed = OnDrop(|| lock(&self.context.costs).end_read(began, self.context.now()));
        let owner = Some(began);
        let (choice, options) = match &self.context.plan {
            plan if plan.has_only_plain_readers => (self.context.pick(&[0, 1, 4]), None),
            plan if plan.counts_queries() => {
                (self.context.below(8), options.or_else(|| Some(EntryOptions::new())))
            }
            _ => (self.context.below(8), options),
        };
        let value = match (choice, loading, options) {
            (0..4, Some(loading), _) if !is_plain => {
                if self.context.plan.caches[kind.cache()].shares_loads {
                    // Another peer may run its loader.
                    lock(&self.context.checker).count_load(self.id, row);
                }
                fresh(loading.fetch_marked(key).await.ok()?)?
            }
            (4, _, None) => cache.read_through(key, || this.make(kind, row, owner)).await.ok()?,
            (0 | 7, _, None) => {
                cache.get_or_load(key, move || this.make(kind, row, owner)).await.ok()?
            }
            (1 | 5, _, None) => fresh(
                cache.get_or_load_stale(key, move || this.make(kind, row, owner)).await.ok()?,
            )?,
            (4 | 7, _, Some(_)) => {
                cache.read_through_with(key, |load| this.answer(load, true, owner)).await.ok()?
            }
            // Reservations do not share their queries.
            (2 | 6, _, options) if can_look_up && !self.context.plan.counts_queries() => {
                match cache.get(&key) {
                    Some(value) => value,
                    None => {
                        // A reservation shares no load.
                        drop(timed);
                        let reservation = cache.reserve(key);
                        let value = self.derive(kind, row, owner).await.ok()?;
                        if is_plain {
                            reservation.fill(value);
                        } else {
                            reservation.fill_with_options(value, &options.unwrap_or_default());
                        }
                        value
                    }
                }
            }
            _ => cache
                .get_or_load_with(key, move |load| this.answer(load, true, owner))
                .await
                .ok()?,
        };
        let read = Read { reader: self.id, kind, row, began, value, is_plain };
        lock(&self.context.checker).check(&read);
        Some(value)
    }

    fn may_be_plain(&self, kind: Kind) -> bool {
        self.context.plan.has_plain_readers && kind == Kind::User
    }

    /// Reads an entry on the connection of a transaction that has changed its row.
    pub(super) fn read_uncommitted(
        self: Arc<Self>,
        kind: Kind,
        row: Row,
        connection: Connection,
    ) -> BoxFuture<'static, io::Result<Value>> {
        Box::pin(async move {
            let (context, this) = (&self.context, Arc::clone(&self));
            let (cache, key) = (self.cache(kind), kind.key(row));
            let is_plain = self.may_be_plain(kind) && context.chance(0.5);
            let make = async move || {
                let plan = &this.context.plan;
                let change = connection.change;
                if !lock(&this.context.checker).count_uncommitted_load(connection, is_plain) {
                    return Err(io::ErrorKind::NotConnected.into());
                }
                if let Some(inner) = plan.inner(kind) {
                    return this.read_uncommitted(inner, row, connection).await;
                }
                this.await_query(row, None, Some(this.context.pick(&[MS, plan.query_max]))).await;
                Ok(Value::new(UNCOMMITTED + change as u64, row))
            };
            let result = match context.plan.attachments(kind, row..row + 1).filter(|_| !is_plain) {
                Some(options) => {
                    let answer = async |_| Ok(Answer::with_options(make().await?, options));
                    cache.read_through_with(key, answer).await
                }
                None if context.chance(0.3) => cache.get_or_load(key, make).await,
                None => cache.read_through(key, make).await,
            };
            result.map_err(io::Error::other)
        })
    }

    /// Looks up an entry without loading it or opening its cache.
    pub(super) fn peek(&self, kind: Kind, row: Row) -> Option<Read> {
        let value = self.caches[kind.cache()].get()?.0.get(kind.key(row))?;
        Some(self.hit(kind, row, value))
    }

    /// Describes a lookup that has just found `value`.
    pub(super) fn hit(&self, kind: Kind, row: Row, value: Value) -> Read {
        let is_plain = self.may_be_plain(kind);
        Read { reader: self.id, kind, row, began: self.context.now(), value, is_plain }
    }

    /// Fills the cache from the primary, without a query that counts.
    pub(super) fn warm_up(self: &Arc<Self>, row: Row) {
        let context = &self.context;
        let reservation = self.cache(Kind::User).reserve(Kind::User.key(row));
        let value = lock(&context.database).row_at(row, context.now());
        let options = context.plan.attachments(Kind::User, row..row + 1).unwrap_or_default();
        reservation.fill_with_options(value, &options);
    }

    /// Caches a team from a transaction whose snapshot may grow older than `repeat_after`.
    pub(super) async fn load_snapshot(self: &Arc<Self>, row: Row) {
        let (context, reservations) = (&self.context, self.cache(Kind::User).reserve_any());
        let snapshot = context.now().saturating_sub(context.plan.lag);
        for row in team(row) {
            self.sleep(context.time(50 * MS..2 * SECOND)).await;
            let value = lock(&context.database).row_at(row, snapshot);
            let options = context.plan.attachments(Kind::User, row..row + 1).unwrap_or_default();
            lock(&context.checker).count_load(self.id, row);
            reservations.of(Kind::User.key(row)).fill_with_options(value, &options);
        }
    }

    async fn answer(
        self: Arc<Self>,
        load: Load<Value>,
        attaches: bool,
        owner: Option<Duration>,
    ) -> io::Result<Answer<Value>> {
        let (kind, row) = Kind::parse(&load.text()).expect("a key of the application");
        let options = self.context.plan.attachments(kind, row..row + 1).filter(|_| attaches);
        let revalidates = self.context.chance(0.3);
        let value = self.make(kind, row, owner).await?;
        let is_unchanged = revalidates && load.stale() == Some(&value);
        let renewed = load.unchanged().filter(|_| is_unchanged);
        Ok(renewed.unwrap_or_else(|| Answer::with_options(value, options.unwrap_or_default())))
    }

    /// Runs [`derive`](Self::derive) as a loader.
    fn make(
        self: Arc<Self>,
        kind: Kind,
        row: Row,
        owner: Option<Duration>,
    ) -> BoxFuture<'static, io::Result<Value>> {
        Box::pin(async move {
            if kind.cache() != 0 {
                return self.derive(kind, row, owner).await;
            }
            let (context, costs) = (&self.context, &self.context.costs);
            let call = Call { service: self.id, row, began: context.now() };
            let index = lock(costs).begin_load(kind, call);
            let _logged = OnDrop(|| lock(costs).loads[index].ended = Some(context.now()));
            let value = self.derive(kind, row, owner).await?;
            lock(costs).loads[index].has_succeeded = true;
            Ok(value)
        })
    }

    /// Makes a value from the database, or from the next entry inwards. See [`Query::owner`].
    fn derive<'a>(
        self: &'a Arc<Self>,
        kind: Kind,
        row: Row,
        owner: Option<Duration>,
    ) -> BoxFuture<'a, io::Result<Value>> {
        Box::pin(async move {
            let context = &self.context;
            lock(&context.checker).count_load(self.id, row);
            let Some(inner) = context.plan.inner(kind) else {
                let (value, takes) = lock(&context.database).query(row, context.now());
                self.await_query(row, owner, takes).await;
                return Ok(value.ok_or(io::ErrorKind::ConnectionReset)?);
            };
            let value = self.read(inner, row).await.ok_or(io::ErrorKind::NotFound)?;
            self.sleep(context.pick(&[0, 0, 1, 30]) * MS).await;
            Ok(value)
        })
    }

    async fn await_query(&self, row: Row, owner: Option<Duration>, takes: Option<Duration>) {
        let context = &self.context;
        let call = Call { service: self.id, row, began: context.now() };
        let index = lock(&context.costs).queries.len();
        let query = Query { call, owner, takes, dropped: None, has_returned: false };
        lock(&context.costs).queries.push(query);
        let _logged = OnDrop(|| lock(&context.costs).queries[index].dropped = Some(context.now()));
        self.sleep(takes.unwrap_or(Duration::MAX)).await;
        lock(&context.costs).queries[index].has_returned = true;
    }
}

struct ValueCodec;

impl Codec<Value> for ValueCodec {
    fn name(&self) -> &str {
        "value"
    }

    fn encode(&self, value: &Value) -> Result<Vec<u8>, CodecError> {
        Ok([Raw.encode(&value.version)?, Raw.encode(&value.value)?].concat())
    }

    fn decode(&self, bytes: &[u8]) -> Result<Value, CodecError> {
        let (version, row) = bytes.split_at(bytes.len() / 2);
        Ok(Value::new(Raw.decode(version)?, Raw.decode(row)?))
    }
}
