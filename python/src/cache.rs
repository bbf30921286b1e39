//! The entries of one cache: lookups, fills and invalidations.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::{PyBool, PyDict, PyList, PySet, PyTuple};
use weft::invalidation::AckError;
use weft::{CacheBuilder, EntryOptions, Invalidate, Mesh};

use crate::MeshError;
use crate::guard::Guard;
use crate::handle::Handle;
use crate::key::Call;
use crate::process::{self, Object};
use crate::raw::{StaticRef, callback, without_signals};

/// The owner of values that belong to no decorated function. As a reader, it accepts any value.
const ANY_OWNER: u64 = 0;

// A value keeps its kind below its owner, in the same word, so that entries do not grow.
const KIND_BITS: u32 = 4;
/// The value is not independent of transactions. See `weft_mesh/_reads.py`.
const DEPENDENT: u64 = 1;
/// Only the value's exact owner may read it.
const SCOPED: u64 = 2;
/// The object is a `Copies`. See `weft_mesh/_values.py`.
const COPIES: u64 = 4;
/// The call that loaded the value named no tags, so one that names some must load it again.
const PLAIN: u64 = 8;

/// The number of [`Writer`]s. The GIL orders its accesses, and those of all [`Hits`].
static WRITERS: AtomicUsize = AtomicUsize::new(0);
/// The hits on [`DEPENDENT`] values.
static DEPENDENT_HITS: Hits = Hits(AtomicU64::new(0));

#[derive(Clone)]
struct Value {
    object: Object,
    /// Identifies the function that returned it, and the variant of its arguments. Other calls can
    /// have the same key.
    owner: u64,
}

/// See `Options` in `weft_mesh/_table.py`.
#[derive(FromPyObject)]
struct Options {
    capacity: usize,
    ttl: Option<f64>,
    max_staleness: Option<f64>,
    repeat_after: Option<f64>,
    grace: Option<f64>,
}

/// A cache's settings, and its table in the latest peer.
///
/// The table of a peer that has left, or that belongs to the parent process, always misses. A hit
/// therefore checks neither.
#[pyclass(frozen, module = "weft_mesh._native")]
pub(crate) struct Store {
    name: String,
    options: Options,
    /// Returns whether the caller, or one of its arguments, is in a transaction that has written.
    has_written: Py<PyAny>,
    /// Counts the lookups that belong to no function.
    hits: Py<Hits>,
    table: StaticRef<weft::Cache<Value>>,
}

/// A permit to store the result of a load, unless an invalidation has overtaken it.
#[pyclass(module = "weft_mesh._native")]
pub(crate) struct Reservation {
    permit: Option<weft::cache::Reservation<Value>>,
}

/// The source of reservations that date from the start of a transaction.
#[pyclass(frozen, module = "weft_mesh._native")]
pub(crate) struct Reservations(weft::cache::Reservations<Value>);

/// A counter that the hit path increments.
#[pyclass(frozen, subclass, module = "weft_mesh._native")]
pub(crate) struct Hits(AtomicU64);

/// An object from the cache, and the bits of its kind.
type Found<'py> = (Bound<'py, PyAny>, u64);

/// Stands for a transaction that may have written. While none exists, hits run no Python code.
#[pyclass(frozen, module = "weft_mesh._native")]
pub(crate) struct Writer;

impl Value {
    #[inline(always)]
    fn read<'py>(&self, py: Python<'py>, owner: u64) -> Option<Found<'py>> {
        let is_owner = (self.owner ^ (owner << KIND_BITS)) >> KIND_BITS == 0;
        if !is_owner && (owner != ANY_OWNER || self.owner & SCOPED != 0) {
            return None;
        }
        Some((self.object.get(py)?, self.owner))
    }
}

#[pymethods]
impl Store {
    #[new]
    fn new(name: String, options: Options, has_written: Py<PyAny>, hits: Py<Hits>) -> Self {
        Self { name, options, has_written, hits, table: StaticRef::new() }
    }

    /// Switches to the table in `peer`. Each previous one is empty, and its shell is leaked.
    fn attach(&self, peer: &Handle, is_test: bool) -> PyResult<()> {
        // Another thread may have closed `peer`, and attached its successor.
        if self.table.get().is_some() && !peer.mesh().is_running() {
            return Ok(());
        }
        let table = without_signals(|| self.build(peer.mesh(), is_test)).map_err(|error| {
            PyValueError::new_err(format!("cannot create the cache {:?}: {error}", self.name))
        })?;
        self.table.set(Some(Box::leak(Box::new(table))));
        Ok(())
    }

    /// Looks a key up. `args`, `kwargs` and `hits` are those of the cached function, if there is one.
    #[pyo3(signature = (key, owner, default, args = None, kwargs = None, hits = None))]
    fn get<'py>(
        &self,
        key: &str,
        owner: u64,
        default: Bound<'py, PyAny>,
        args: Option<&Bound<'py, PyTuple>>,
        kwargs: Option<&Bound<'py, PyDict>>,
        hits: Option<&Bound<'py, Hits>>,
    ) -> PyResult<Bound<'py, PyAny>> {
        let call = args.map(|args| Call::new(None, args, kwargs));
        let hits = hits.map_or_else(|| self.hits.get(), Bound::get);
        let found = self.lookup(default.py(), key.as_bytes(), owner, call.as_ref(), hits)?;
        Ok(found.unwrap_or(default))
    }

    /// Like `get`, for `get_or_load`. A value that was loaded without tags is a miss for a caller
    /// that names some.
    fn get_with_tags<'py>(
        &self,
        key: &str,
        owner: u64,
        default: Bound<'py, PyAny>,
        args: &Bound<'py, PyTuple>,
        tags: &Bound<'py, PyAny>,
    ) -> PyResult<Bound<'py, PyAny>> {
        let call = Call::new(None, args, None);
        let found = self.find(default.py(), key.as_bytes(), owner)?;
        let Some(found) = found.filter(|(_, kind)| kind & PLAIN == 0 || !names_tags(tags)) else {
            return Ok(default);
        };
        Ok(self.serve(found, Some(&call), self.hits.get())?.unwrap_or(default))
    }

    /// Like `get`, but also in a transaction that has written.
    #[pyo3(signature = (
        key, owner, default, args = None, kwargs = None, hits = None, needs_tags = false
    ))]
    #[expect(clippy::too_many_arguments, reason = "a tuple would cost each hit an allocation")]
    fn get_committed<'py>(
        &self,
        key: &str,
        owner: u64,
        default: Bound<'py, PyAny>,
        args: Option<&Bound<'py, PyTuple>>,
        kwargs: Option<&Bound<'py, PyDict>>,
        hits: Option<&Bound<'py, Hits>>,
        needs_tags: bool,
    ) -> PyResult<Bound<'py, PyAny>> {
        let call = args.map(|args| Call::new(None, args, kwargs));
        let hits = hits.map_or_else(|| self.hits.get(), Bound::get);
        let found = self.find(default.py(), key.as_bytes(), owner)?;
        let found = found.filter(|(_, kind)| !needs_tags || kind & PLAIN == 0);
        found.map_or(Ok(default), |found| hit(found, call.as_ref(), hits))
    }

    /// Like `get_committed`, but counts no hit, and accepts an expired value in its grace period.
    fn get_fallback<'py>(
        &self,
        key: &str,
        owner: u64,
        default: Bound<'py, PyAny>,
        args: Option<&Bound<'py, PyTuple>>,
        kwargs: Option<&Bound<'py, PyDict>>,
        needs_tags: bool,
    ) -> PyResult<Bound<'py, PyAny>> {
        let found = self.table()?.with_fallback(key.as_bytes(), |it| it.read(default.py(), owner));
        let found = found.filter(|(_, kind)| !needs_tags || kind & PLAIN == 0);
        let call = args.map(|args| Call::new(None, args, kwargs));
        found.map_or(Ok(default), |found| result_of(found, call.as_ref()))
    }

    /// Returns whether a value is stored, without counting a hit or a miss.
    fn contains(&self, key: &str) -> bool {
        self.table.get().is_some_and(|table| table.state(key).can_read())
    }

    fn reserve(&self, py: Python<'_>, key: &str) -> PyResult<Reservation> {
        process::catch_up(py)?;
        Ok(Reservation { permit: Some(self.table()?.reserve(key)) })
    }

    fn reserve_any(&self) -> PyResult<Reservations> {
        Ok(Reservations(self.table()?.reserve_any()))
    }

    /// Invalidates the keys, or else the tag, or else all entries.
    fn invalidate(
        &self,
        keys: Option<Vec<String>>,
        tag: Option<&str>,
        is_in_doubt: bool,
    ) -> PyResult<()> {
        let table = self.table()?;
        match (keys, tag) {
            (Some(keys), _) => publish(table.invalidate_keys(keys), is_in_doubt),
            (None, Some(tag)) => publish(table.invalidate_tag(tag), is_in_doubt),
            (None, None) => publish(table.invalidate_all(), is_in_doubt),
        }
    }

    /// Opens the intent to `invalidate` in `peer`, which must be attached.
    fn guard(
        &self,
        peer: Py<Handle>,
        keys: Option<Vec<String>>,
        tag: Option<String>,
    ) -> PyResult<Guard> {
        let table = self.table()?;
        Ok(match (keys, tag) {
            (Some(keys), _) => Guard::open(peer, table.invalidate_keys(keys)),
            (None, Some(tag)) => Guard::open(peer, table.invalidate_tag(tag)),
            (None, None) => Guard::open(peer, table.invalidate_all()),
        })
    }

    fn stats<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyDict>> {
        let (stats, fields) = (self.table()?.stats(), PyDict::new(py));
        for (name, value) in [
            ("entries", stats.entries),
            ("fills_refused", stats.fills_refused),
            ("invalidated", stats.invalidated),
            ("evictions", stats.evictions),
            ("expired", stats.expired),
        ] {
            fields.set_item(name, value)?;
        }
        Ok(fields)
    }
}

impl Store {
    #[inline(always)]
    pub(crate) fn lookup<'py>(
        &self,
        py: Python<'py>,
        key: &[u8],
        owner: u64,
        call: Option<&Call<'_, 'py>>,
        hits: &Hits,
    ) -> PyResult<Option<Bound<'py, PyAny>>> {
        let Some(found) = self.find(py, key, owner)? else { return Ok(None) };
        self.serve(found, call, hits)
    }

    /// Returns the result of a hit, unless the caller's transaction has written.
    #[inline(always)]
    fn serve<'py>(
        &self,
        (object, kind): Found<'py>,
        call: Option<&Call<'_, 'py>>,
        hits: &Hits,
    ) -> PyResult<Option<Bound<'py, PyAny>>> {
        if WRITERS.load(Relaxed) > 0 && self.is_bypassed(object.py(), kind, call)? {
            callback::release(object);
            return Ok(None);
        }
        hit((object, kind), call, hits).map(Some)
    }

    #[cold]
    fn is_bypassed<'py>(
        &self,
        py: Python<'py>,
        kind: u64,
        call: Option<&Call<'_, 'py>>,
    ) -> PyResult<bool> {
        let [receiver, args, kwargs] = arguments(py, call)?;
        let is_independent = PyBool::new(py, kind & DEPENDENT == 0);
        let has_written = self.has_written.bind(py);
        callback::call(has_written, [&is_independent, &receiver, &args, &kwargs])?.is_truthy()
    }

    #[inline(always)]
    fn find<'py>(&self, py: Python<'py>, key: &[u8], owner: u64) -> PyResult<Option<Found<'py>>> {
        process::catch_up(py)?;
        let Some(table) = self.table.get() else { return Ok(None) };
        Ok(table.with(key, |entry| entry.value().read(py, owner)).flatten())
    }

    fn build(&self, mesh: &Mesh, is_test: bool) -> Result<weft::Cache<Value>, weft::CacheError> {
        let Options { capacity, ttl, max_staleness, repeat_after, grace } = self.options;
        // The repeat of one test's invalidation would remove the values of a later one.
        let repeat_after = repeat_after.or_else(|| is_test.then_some(0.0));
        let ttl = ttl.map_or(Duration::MAX, seconds);
        let builder = mesh.cache_builder(&self.name).capacity(capacity).time_to_live(ttl);
        let builder =
            max_staleness.into_iter().map(seconds).fold(builder, CacheBuilder::max_staleness);
        let builder =
            repeat_after.into_iter().map(seconds).fold(builder, CacheBuilder::repeat_after);
        grace.into_iter().map(seconds).fold(builder, CacheBuilder::grace).build()
    }

    fn table(&self) -> PyResult<&'static weft::Cache<Value>> {
        self.table.get().ok_or_else(|| MeshError::new_err("the cache has no peer"))
    }
}

#[pymethods]
impl Reservation {
    /// Returns whether the key has been invalidated since the reservation. Tags are not checked.
    fn is_overtaken(&self) -> bool {
        self.permit.as_ref().is_some_and(weft::cache::Reservation::is_overtaken)
    }

    /// Stores the value, and returns whether it was accepted. `ttl` replaces the cache's.
    ///
    /// Returns `None` if the value may come from an open write, and so must reach no other caller.
    fn fill(
        &mut self,
        value: Py<PyAny>,
        owner: u64,
        tags: Vec<String>,
        ttl: Option<f64>,
        kind: (bool, bool, bool, bool),
    ) -> Option<bool> {
        let (is_copied, is_independent, is_scoped, is_plain) = kind;
        let bits = [
            (is_copied, COPIES),
            (!is_independent, DEPENDENT),
            (is_scoped, SCOPED),
            (is_plain, PLAIN),
        ];
        let owner = bits.iter().filter(|it| it.0).fold(owner << KIND_BITS, |all, it| all | it.1);
        let options = tags.iter().fold(EntryOptions::new(), EntryOptions::tag);
        let options = ttl.into_iter().map(seconds).fold(options, EntryOptions::ttl);
        let value = Value { object: Object::new(value), owner };
        let Some(permit) = self.permit.take() else { return Some(false) };
        without_signals(|| permit.finish(value, Some(&options)))
    }
}

#[pymethods]
impl Reservations {
    /// Returns a permit, which counts as a load of the key for every open [`Guard`].
    fn of(&self, py: Python<'_>, key: &str) -> PyResult<Reservation> {
        process::catch_up(py)?;
        Ok(Reservation { permit: Some(self.0.of(key)) })
    }
}

#[pymethods]
impl Writer {
    #[new]
    fn new() -> Self {
        WRITERS.fetch_add(1, Relaxed);
        Self
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        WRITERS.fetch_sub(1, Relaxed);
    }
}

#[pymethods]
impl Hits {
    #[new]
    const fn new() -> Self {
        Self(AtomicU64::new(0))
    }

    fn count(&self) -> u64 {
        self.0.load(Relaxed)
    }

    fn reset(&self) {
        self.0.store(0, Relaxed);
    }
}

impl Hits {
    #[inline(always)]
    fn add(&self, count: u64) {
        self.0.store(self.count().wrapping_add(count), Relaxed);
    }
}

#[pyfunction]
pub(crate) fn dependent_hits() -> u64 {
    DEPENDENT_HITS.count()
}

/// Returns whether a caller's `tags` may have any. Asking another iterable could run a query.
#[pyfunction]
#[inline(always)]
pub(crate) fn names_tags(tags: &Bound<'_, PyAny>) -> bool {
    if let Ok(tuple) = tags.cast_exact::<PyTuple>() {
        return !tuple.is_empty();
    }
    if let Ok(list) = tags.cast_exact::<PyList>() {
        return !list.is_empty();
    }
    !tags.cast_exact::<PySet>().is_ok_and(PySetMethods::is_empty)
}

#[inline(always)]
fn hit<'py>(
    found: Found<'py>,
    call: Option<&Call<'_, 'py>>,
    hits: &Hits,
) -> PyResult<Bound<'py, PyAny>> {
    hits.add(1);
    DEPENDENT_HITS.add(found.1 & DEPENDENT);
    result_of(found, call)
}

#[inline(always)]
fn result_of<'py>(
    (object, kind): Found<'py>,
    call: Option<&Call<'_, 'py>>,
) -> PyResult<Bound<'py, PyAny>> {
    if kind & COPIES == 0 { Ok(object) } else { copy(object, call) }
}

#[cold]
fn copy<'py>(
    copies: Bound<'py, PyAny>,
    call: Option<&Call<'_, 'py>>,
) -> PyResult<Bound<'py, PyAny>> {
    let (make, data): (Bound<'py, PyAny>, Bound<'py, PyAny>) = copies.extract()?;
    callback::release(copies);
    if !data.is_none() {
        return callback::call(&make, [&data]);
    }
    let [receiver, args, kwargs] = arguments(make.py(), call)?;
    let result = callback::call(&make, [&receiver, &args, &kwargs]);
    callback::release(make);
    result
}

fn arguments<'py>(
    py: Python<'py>,
    call: Option<&Call<'_, 'py>>,
) -> PyResult<[Bound<'py, PyAny>; 3]> {
    let receiver = call.and_then(|it| it.receiver).into_pyobject(py)?;
    let args = call.map(|it| it.args).into_pyobject(py)?;
    Ok([receiver, args, call.and_then(|it| it.kwargs).into_pyobject(py)?])
}

/// Converts a duration that the Python code has validated.
fn seconds(seconds: f64) -> Duration {
    Duration::try_from_secs_f64(seconds).unwrap_or_default()
}

/// Applies an invalidation here and queues it, without blocking. If its commit is in doubt, the
/// library publishes it again later.
///
/// A wait for zero peers marks the record as urgent. The wait that the caller starts next would
/// otherwise send every receiver a request for its acknowledgement. If the queue is full, dropping
/// the wait still publishes, if necessary for the whole namespace.
fn publish<K: AsRef<[u8]> + Send>(
    invalidation: Invalidate<'_, K>,
    is_in_doubt: bool,
) -> PyResult<()> {
    if is_in_doubt {
        without_signals(|| drop(invalidation.repeat_on_drop()));
        return Ok(());
    }
    let outcome = without_signals(|| {
        let mut wait = invalidation.acked(0).publish_regardless().into_future();
        wait.as_mut().poll(&mut Context::from_waker(Waker::noop()))
    });
    match outcome {
        Poll::Ready(Err(AckError::Publish(error))) => {
            Err(MeshError::new_err(format!("cannot invalidate: {error}")))
        }
        _ => Ok(()),
    }
}
