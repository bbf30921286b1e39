//! The hit path of a decorated function. `weft_mesh/_cached.py` subclasses it and handles misses.

use pyo3::gc::{PyTraverseError, PyVisit};
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyString, PyTuple};

use crate::cache::Store;
use crate::key::{Call, Template};

#[pyclass(frozen, subclass, module = "weft_mesh._native")]
pub(crate) struct Function {
    store: Py<Store>,
    key: Py<Template>,
    owner: u64,
    /// A coroutine looks its key up when it is awaited, which may be much later than the call.
    is_async: bool,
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
    const fn new(store: Py<Store>, key: Py<Template>, owner: u64, is_async: bool) -> Self {
        Self { store, key, owner, is_async }
    }

    #[pyo3(signature = (*args, **kwargs))]
    fn __call__<'py>(
        slf: &Bound<'py, Self>,
        args: &Bound<'py, PyTuple>,
        kwargs: Option<&Bound<'py, PyDict>>,
    ) -> PyResult<Bound<'py, PyAny>> {
        call(slf, Call { receiver: None, args, kwargs })
    }

    fn __get__<'py>(
        slf: Bound<'py, Self>,
        instance: Option<Py<PyAny>>,
        _owner: &Bound<'py, PyAny>,
    ) -> PyResult<Bound<'py, PyAny>> {
        let Some(instance) = instance else { return Ok(slf.into_any()) };
        Bound::new(slf.py(), Method { function: slf.unbind(), instance }).map(Bound::into_any)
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
        call(self.function.bind(py), Call { receiver: Some(self.instance.bind(py)), args, kwargs })
    }

    fn __getattr__<'py>(&self, name: &Bound<'py, PyString>) -> PyResult<Bound<'py, PyAny>> {
        self.function.bind(name.py()).call_method1("_method_attribute", (&self.instance, name))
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

#[inline(always)]
fn call<'py>(function: &Bound<'py, Function>, call: Call<'_, 'py>) -> PyResult<Bound<'py, PyAny>> {
    let Function { store, key: template, owner, is_async } = function.get();
    template.get().with_text(call, |key| {
        if !is_async && let Some(value) = store.get().lookup(function.py(), key, *owner)? {
            return Ok(value);
        }
        load(function, key, call)
    })
}

#[cold]
fn load<'py>(
    function: &Bound<'py, Function>,
    key: &[u8],
    Call { receiver, args, kwargs }: Call<'_, 'py>,
) -> PyResult<Bound<'py, PyAny>> {
    let py = function.py();
    let args = match receiver {
        Some(receiver) => {
            let all: Vec<_> = std::iter::once(receiver.clone()).chain(args).collect();
            PyTuple::new(py, all)?
        }
        None => args.clone(),
    };
    let kwargs = kwargs.cloned().unwrap_or_else(|| PyDict::new(py));
    function.call_method1(intern!(py, "_load"), (PyString::from_bytes(py, key)?, args, kwargs))
}
