//! The entries of one cache: lookups, fills and invalidations.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyTuple};
use weft::invalidation::AckError;
use weft::{CacheBuilder, EntryOptions, Invalidate, Mesh};

use crate::MeshError;
use crate::handle::Handle;
use crate::key::Call;
use crate::process::{self, Object};
use crate::raw::{StaticRef, callback, without_signals};

/// The owner of values that belong to no decorated function. As a reader, it accepts any value.
const ANY_OWNER: u64 = 0;

/// The number of [`Writer`]s. The GIL orders its accesses.
static WRITERS: AtomicUsize = AtomicUsize::new(0);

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
    /// Turns a stored value into a copy of the original.
    decode: Option<Py<PyAny>>,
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

/// Stands for a transaction that has written. While none exists, hits run no Python code.
#[pyclass(frozen, module = "weft_mesh._native")]
pub(crate) struct Writer;

impl Value {
    #[inline(always)]
    fn read<'py>(&self, py: Python<'py>, owner: u64) -> Option<Bound<'py, PyAny>> {
        (self.owner == owner || owner == ANY_OWNER).then(|| self.object.get(py)).flatten()
    }
}

#[pymethods]
impl Store {
    #[new]
    fn new(
        name: String,
        options: Options,
        has_written: Py<PyAny>,
        decode: Option<Py<PyAny>>,
    ) -> Self {
        Self { name, options, has_written, decode, table: StaticRef::new() }
    }

    /// Switches to the table in `peer`. Each previous one is empty, and its shell is leaked.
    fn attach(&self, peer: &Handle) -> PyResult<()> {
        // Another thread may have closed `peer`, and attached its successor.
        if self.table.get().is_some() && !peer.mesh().is_running() {
            return Ok(());
        }
        let table = without_signals(|| self.build(peer.mesh())).map_err(|error| {
            PyValueError::new_err(format!("cannot create the cache {:?}: {error}", self.name))
        })?;
        self.table.set(Some(Box::leak(Box::new(table))));
        Ok(())
    }

    /// Looks a key up. `args` and `kwargs` are those of the cached function, if there is one.
    #[pyo3(signature = (key, owner, default, args = None, kwargs = None))]
    fn get<'py>(
        &self,
        key: &str,
        owner: u64,
        default: Bound<'py, PyAny>,
        args: Option<&Bound<'py, PyTuple>>,
        kwargs: Option<&Bound<'py, PyDict>>,
    ) -> PyResult<Bound<'py, PyAny>> {
        let call = args.map(|args| Call { receiver: None, args, kwargs });
        Ok(self.lookup(default.py(), key.as_bytes(), owner, call.as_ref())?.unwrap_or(default))
    }

    /// Like `get`, but also in a transaction that has written.
    fn get_committed<'py>(
        &self,
        key: &str,
        owner: u64,
        default: Bound<'py, PyAny>,
    ) -> PyResult<Bound<'py, PyAny>> {
        Ok(self.read(default.py(), key.as_bytes(), owner)?.unwrap_or(default))
    }

    /// Like `get_committed`, but also returns an expired value during its grace period.
    fn get_fallback<'py>(
        &self,
        key: &str,
        owner: u64,
        default: Bound<'py, PyAny>,
    ) -> PyResult<Bound<'py, PyAny>> {
        let found = self.table()?.with_fallback(key.as_bytes(), |it| it.read(default.py(), owner));
        Ok(self.decoded(found)?.unwrap_or(default))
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

    fn invalidate_keys(&self, keys: Vec<String>, is_in_doubt: bool) -> PyResult<()> {
        publish(self.table()?.invalidate_keys(&keys), is_in_doubt)
    }

    fn invalidate_tag(&self, tag: &str, is_in_doubt: bool) -> PyResult<()> {
        publish(self.table()?.invalidate_tag(tag), is_in_doubt)
    }

    fn invalidate_all(&self, is_in_doubt: bool) -> PyResult<()> {
        publish(self.table()?.invalidate_all(), is_in_doubt)
    }

    fn stats<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyDict>> {
        let (stats, fields) = (self.table()?.stats(), PyDict::new(py));
        for (name, value) in [
            ("entries", stats.entries),
            ("hits", stats.hits),
            ("misses", stats.misses),
            ("fills", stats.fills),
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
    ) -> PyResult<Option<Bound<'py, PyAny>>> {
        if WRITERS.load(Relaxed) > 0 && self.is_bypassed(py, call)? {
            return Ok(None);
        }
        self.read(py, key, owner)
    }

    #[cold]
    fn is_bypassed<'py>(&self, py: Python<'py>, call: Option<&Call<'_, 'py>>) -> PyResult<bool> {
        let receiver = call.and_then(|it| it.receiver).into_pyobject(py)?;
        let args = call.map(|it| it.args).into_pyobject(py)?;
        let kwargs = call.and_then(|it| it.kwargs).into_pyobject(py)?;
        callback::call(self.has_written.bind(py), [&receiver, &args, &kwargs])?.is_truthy()
    }

    #[inline(always)]
    fn read<'py>(
        &self,
        py: Python<'py>,
        key: &[u8],
        owner: u64,
    ) -> PyResult<Option<Bound<'py, PyAny>>> {
        process::catch_up(py)?;
        let Some(table) = self.table.get() else { return Ok(None) };
        self.decoded(table.with(key, |entry| entry.value().read(py, owner)).flatten())
    }

    #[inline(always)]
    fn decoded<'py>(
        &self,
        found: Option<Bound<'py, PyAny>>,
    ) -> PyResult<Option<Bound<'py, PyAny>>> {
        match (found, &self.decode) {
            (Some(stored), Some(decode)) => {
                callback::call(decode.bind(stored.py()), [&stored]).map(Some)
            }
            (found, _) => Ok(found),
        }
    }

    fn build(&self, mesh: &Mesh) -> Result<weft::Cache<Value>, weft::CacheError> {
        let Options { capacity, ttl, max_staleness, repeat_after, grace } = self.options;
        let builder = mesh.cache_builder(&self.name).capacity(capacity);
        let builder = ttl.into_iter().map(seconds).fold(builder, CacheBuilder::time_to_live);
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
    fn fill(&mut self, value: Py<PyAny>, owner: u64, tags: Vec<String>, ttl: Option<f64>) -> bool {
        let options = tags.iter().fold(EntryOptions::new(), EntryOptions::tag);
        let options = ttl.into_iter().map(seconds).fold(options, EntryOptions::ttl);
        let value = Value { object: Object::new(value), owner };
        self.permit
            .take()
            .is_some_and(|permit| without_signals(|| permit.fill_with_options(value, &options)))
    }
}

#[pymethods]
impl Reservations {
    fn of(&self, key: &str) -> Reservation {
        Reservation { permit: Some(self.0.of(key)) }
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
