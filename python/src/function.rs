//! The hit path of a decorated function. `weft_mesh/_cached.py` subclasses it and handles misses.

use pyo3::gc::{PyTraverseError, PyVisit};
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyInt, PyString, PyTuple};

use crate::cache::{Hits, Store};
use crate::key::{Call, Template};
use crate::raw::callback;

#[pyclass(frozen, subclass, module = "weft_mesh._native")]
pub(crate) struct Function {
    store: Py<Store>,
    hits: Py<Hits>,
    /// `None` if Python code must derive the key of every call.
    key: Option<Py<Template>>,
    signature: Signature,
    owner: u64,
    /// A coroutine looks its key up when it is awaited, which may be much later than the call.
    is_async: bool,
}

/// The calls in which the template finds its arguments. See `weft_mesh/_signatures.py`.
#[derive(FromPyObject)]
struct Signature {
    positional_max: usize,
    /// For each parameter, the most positional arguments with which it can be given by name.
    keywords: Py<PyDict>,
    ignores_other_keywords: bool,
}

/// A function that is bound to an instance. Unlike Python's own bound methods, it can pass the
/// instance to `invalidate`.
#[pyclass(frozen, module = "weft_mesh._native")]
struct Method {
    #[pyo3(get, name = "__func__")]
    function: Py<Function>,
    #[pyo3(get, name = "__self__")]
    instance: Py<PyAny>,
}

#[pymethods]
impl Function {
    #[new]
    const fn new(
        store: Py<Store>,
        hits: Py<Hits>,
        key: Option<Py<Template>>,
        signature: Signature,
        owner: u64,
        is_async: bool,
    ) -> Self {
        Self { store, hits, key, signature, owner, is_async }
    }

    #[pyo3(signature = (*args, **kwargs))]
    fn __call__<'py>(
        slf: &Bound<'py, Self>,
        args: &Bound<'py, PyTuple>,
        kwargs: Option<&Bound<'py, PyDict>>,
    ) -> PyResult<Bound<'py, PyAny>> {
        call(slf, Call::new(None, args, kwargs))
    }

    fn __get__<'py>(
        slf: Bound<'py, Self>,
        instance: Option<Py<PyAny>>,
        _owner: &Bound<'py, PyAny>,
    ) -> PyResult<Bound<'py, PyAny>> {
        let Some(instance) = instance else { return Ok(slf.into_any()) };
        let (py, method) = (slf.py(), Method { function: slf.unbind(), instance });
        Bound::new(py, method).map(Bound::into_any)
    }
}

impl Signature {
    #[inline(always)]
    fn accepts(&self, call: Call<'_, '_>) -> bool {
        let count = call.count + usize::from(call.receiver.is_some());
        count <= self.positional_max && call.kwargs.is_none_or(|it| self.accepts_named(count, it))
    }

    #[inline(never)]
    fn accepts_named(&self, positional: usize, kwargs: &Bound<'_, PyDict>) -> bool {
        kwargs.iter().all(|(name, _)| match self.keywords.bind(name.py()).get_item(name) {
            Ok(Some(max)) => max.extract().is_ok_and(|max: isize| positional.cast_signed() <= max),
            _ => self.ignores_other_keywords,
        })
    }
}

#[pymethods]
impl Method {
    #[pyo3(signature = (*args, **kwargs))]
    fn __call__<'py>(
        &self,
        args: &Bound<'py, PyTuple>,
        kwargs: Option<&Bound<'py, PyDict>>,
    ) -> PyResult<Bound<'py, PyAny>> {
        let py = args.py();
        call(self.function.bind(py), Call::new(Some(self.instance.bind(py)), args, kwargs))
    }

    fn __getattr__<'py>(&self, name: &Bound<'py, PyString>) -> PyResult<Bound<'py, PyAny>> {
        let py = name.py();
        let get = callback::getattr(self.function.bind(py), intern!(py, "_method_attribute"))?;
        callback::call(&get, [self.instance.bind(py), name])
    }

    fn __reduce__<'py>(&self, py: Python<'py>) -> PyResult<impl IntoPyObject<'py> + use<'py>> {
        let name = self.function.bind(py).getattr("__name__")?;
        Ok((py.import("builtins")?.getattr("getattr")?, (self.instance.clone_ref(py), name)))
    }

    fn __eq__(&self, other: &Self) -> bool {
        self.function.is(&other.function) && self.instance.is(&other.instance)
    }

    fn __hash__(&self) -> usize {
        self.function.as_ptr().addr() ^ self.instance.as_ptr().addr()
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.function)?;
        visit.call(&self.instance)
    }
}

impl Drop for Method {
    fn drop(&mut self) {
        Python::try_attach(|py| {
            callback::release(std::mem::replace(&mut self.instance, py.None()).into_bound(py));
        });
    }
}

#[inline(always)]
fn call<'py>(function: &Bound<'py, Function>, call: Call<'_, 'py>) -> PyResult<Bound<'py, PyAny>> {
    let Function { store, hits, key, signature, owner, is_async } = function.get();
    let template = match key {
        Some(template) if signature.accepts(call) => template,
        _ => return load(function, call, None, *owner),
    };
    template.get().with_text(
        call,
        #[inline(always)]
        |key, variant| {
            let owner = owner ^ variant;
            if !is_async
                && let Some(value) =
                    store.get().lookup(function.py(), key, owner, Some(&call), hits.get())?
            {
                return Ok(value);
            }
            load(function, call, Some(key), owner)
        },
    )
}

#[cold]
fn load<'py>(
    function: &Bound<'py, Function>,
    Call { receiver, args, kwargs, .. }: Call<'_, 'py>,
    key: Option<&[u8]>,
    owner: u64,
) -> PyResult<Bound<'py, PyAny>> {
    let py = function.py();
    let key = key.map(|key| PyString::from_bytes(py, key)).transpose()?;
    let (key, owner) = (key.into_pyobject(py)?, PyInt::new(py, owner));
    let (receiver, kwargs) = (receiver.into_pyobject(py)?, kwargs.into_pyobject(py)?);
    let load = callback::getattr(function, intern!(py, "_load"))?;
    callback::call(&load, [&receiver, args, &kwargs, &key, &owner])
}
