//! Operations that can run Python code. Use these instead of PyO3's.
//!
//! Before 3.14, an exiting interpreter ends a daemon thread with `pthread_exit` when that thread
//! next needs the GIL. This unwinds the stack, which aborts the process at the first Rust frame.
//! These functions park the thread instead, as later versions of Python do. For the destructors
//! that an allocation can run, see `_end_collections` in `weft_mesh/_peer.py`.
//!
//! PyO3 declares that the C functions never unwind. Each is therefore called through a pointer that
//! the optimiser cannot trace to that declaration.

use std::hint::black_box;
use std::mem::{forget, transmute};
use std::ptr::null_mut;

use pyo3::ffi::{self, PyObject};
use pyo3::prelude::*;
use pyo3::types::PyString;

const ARGUMENTS_MAX: usize = 5;

type Call = unsafe extern "C-unwind" fn(*mut PyObject, ...) -> *mut PyObject;
type GetAttr = unsafe extern "C-unwind" fn(*mut PyObject, *mut PyObject) -> *mut PyObject;
type DecRef = unsafe extern "C-unwind" fn(*mut PyObject);

struct ParkOnUnwind;

impl Drop for ParkOnUnwind {
    fn drop(&mut self) {
        loop {
            std::thread::park();
        }
    }
}

pub(crate) fn call<'py, const N: usize>(
    callable: &Bound<'py, PyAny>,
    arguments: [&Bound<'py, PyAny>; N],
) -> PyResult<Bound<'py, PyAny>> {
    const { assert!(N <= ARGUMENTS_MAX) };
    let at = |index: usize| arguments.get(index).map_or(null_mut(), |it| it.as_ptr());
    // SAFETY: only the unwinding differs from the function's type. The thread has the GIL, a null
    // pointer ends the arguments, and the result is a new reference or null.
    unsafe {
        let call = transmute::<*const (), Call>(black_box(ffi::PyObject_CallFunctionObjArgs as _));
        let result = guarded(|| call(callable.as_ptr(), at(0), at(1), at(2), at(3), at(4), at(N)));
        Bound::from_owned_ptr_or_err(callable.py(), result)
    }
}

pub(crate) fn getattr<'py>(
    object: &Bound<'py, PyAny>,
    name: &Bound<'py, PyString>,
) -> PyResult<Bound<'py, PyAny>> {
    // SAFETY: as in `call`.
    unsafe {
        let get = transmute::<*const (), GetAttr>(black_box(ffi::PyObject_GetAttr as _));
        Bound::from_owned_ptr_or_err(object.py(), guarded(|| get(object.as_ptr(), name.as_ptr())))
    }
}

/// Drops a reference that may be the last, and so may run a destructor.
pub(crate) fn release(object: Bound<'_, PyAny>) {
    // SAFETY: as in `call`. The function takes over the reference.
    unsafe {
        let release = transmute::<*const (), DecRef>(black_box(ffi::Py_DecRef as _));
        guarded(|| release(object.into_ptr()));
    }
}

#[inline(always)]
fn guarded<R>(run: impl FnOnce() -> R) -> R {
    let guard = ParkOnUnwind;
    let result = run();
    forget(guard);
    result
}
