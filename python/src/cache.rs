//! The entries of one cache: lookups, fills and invalidations.

use std::task::{Context, Poll, Waker};
use std::time::Duration;

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyDict;
use weft::invalidation::AckError;
use weft::{EntryOptions, Invalidate, Mesh};

use crate::MeshError;
use crate::handle::Handle;
use crate::process::{self, Object};
use crate::raw::StaticRef;

/// The owner of values that belong to no decorated function. As a reader, it accepts any value.
const ANY_OWNER: u64 = 0;

#[derive(Clone)]
struct Value {
    object: Object,
    /// The function that returned it. Two templates can give the same key for some arguments.
    owner: u64,
}

/// A cache's settings, and its table in the latest peer.
///
/// The table of a peer that has left, or that belongs to the parent process, always misses. A hit
/// therefore checks neither.
#[pyclass(frozen, module = "weft_mesh._native")]
pub(crate) struct Store {
    name: String,
    capacity: usize,
    ttl: Option<Duration>,
    max_staleness: Option<Duration>,
    /// Turns a stored value into a copy of the original.
    decode: Option<Py<PyAny>>,
    table: StaticRef<weft::Cache<Value>>,
}

/// A permit to store the result of a load, unless an invalidation has overtaken it.
#[pyclass(module = "weft_mesh._native")]
pub(crate) struct Reservation {
    permit: Option<weft::cache::Reservation<Value>>,
    owner: u64,
    options: EntryOptions,
}

#[pymethods]
impl Store {
    #[new]
    fn new(
        name: String,
        capacity: usize,
        ttl: Option<Duration>,
        max_staleness: Option<Duration>,
        decode: Option<Py<PyAny>>,
    ) -> Self {
        Self { name, capacity, ttl, max_staleness, decode, table: StaticRef::new() }
    }

    /// Switches to the table in `peer`. Each previous one is empty, and its shell is leaked.
    fn attach(&self, peer: &Handle) -> PyResult<()> {
        let table = self.build(peer.mesh()).map_err(|error| {
            PyValueError::new_err(format!("cannot create the cache {:?}: {error}", self.name))
        })?;
        self.table.set(Some(Box::leak(Box::new(table))));
        Ok(())
    }

    fn get<'py>(
        &self,
        key: &str,
        owner: u64,
        default: Bound<'py, PyAny>,
    ) -> PyResult<Bound<'py, PyAny>> {
        Ok(self.lookup(default.py(), key.as_bytes(), owner)?.unwrap_or(default))
    }

    /// Returns whether a value is stored, without counting a hit or a miss.
    fn contains(&self, key: &str) -> bool {
        self.table.get().is_some_and(|table| table.state(key).can_read())
    }

    fn reserve(
        &self,
        py: Python<'_>,
        key: &str,
        owner: u64,
        tags: Vec<String>,
    ) -> PyResult<Reservation> {
        process::catch_up(py)?;
        let options = tags.iter().fold(EntryOptions::new(), EntryOptions::tag);
        Ok(Reservation { permit: Some(self.table()?.reserve(key)), owner, options })
    }

    fn invalidate_keys(&self, keys: Vec<String>) -> PyResult<()> {
        publish(self.table()?.invalidate_keys(&keys))
    }

    fn invalidate_tag(&self, tag: &str) -> PyResult<()> {
        publish(self.table()?.invalidate_tag(tag))
    }

    fn invalidate_all(&self) -> PyResult<()> {
        publish(self.table()?.invalidate_all())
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
    ) -> PyResult<Option<Bound<'py, PyAny>>> {
        process::catch_up(py)?;
        let Some(table) = self.table.get() else { return Ok(None) };
        let found = table.with(key, |entry| {
            let value = entry.value();
            (value.owner == owner || owner == ANY_OWNER).then(|| value.object.get(py)).flatten()
        });
        match (found.flatten(), &self.decode) {
            (Some(stored), Some(decode)) => decode.bind(py).call1((stored,)).map(Some),
            (found, _) => Ok(found),
        }
    }

    fn build(&self, mesh: &Mesh) -> Result<weft::Cache<Value>, weft::CacheError> {
        let mut builder = mesh.cache_builder(&self.name).capacity(self.capacity);
        if let Some(ttl) = self.ttl {
            builder = builder.time_to_live(ttl);
        }
        if let Some(max) = self.max_staleness {
            builder = builder.max_staleness(max);
        }
        builder.build()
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
    #[pyo3(signature = (value, ttl = None))]
    fn fill(&mut self, value: Py<PyAny>, ttl: Option<Duration>) -> bool {
        let options = ttl.into_iter().fold(std::mem::take(&mut self.options), EntryOptions::ttl);
        let value = Value { object: Object::new(value), owner: self.owner };
        self.permit.take().is_some_and(|permit| permit.fill_with_options(value, &options))
    }
}

/// Applies an invalidation here and queues it, without blocking.
///
/// A wait for zero peers marks the record as urgent. Receivers would otherwise delay by 5 ms the
/// acknowledgement that the caller waits for next. If the queue is full, dropping the wait still
/// publishes, if necessary for the whole namespace.
fn publish<K: AsRef<[u8]> + Send>(invalidation: Invalidate<'_, K>) -> PyResult<()> {
    let mut wait = invalidation.acked(0).publish_regardless().into_future();
    match wait.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(Err(AckError::Publish(error))) => {
            Err(MeshError::new_err(format!("cannot invalidate: {error}")))
        }
        _ => Ok(()),
    }
}
