//! The native module of the Python package, `weft_mesh._native`.
//!
//! It has the hit path, the parsers of settings and the process's peer. Loads are in Python, and
//! `weft_mesh/_native.pyi` describes the interface between the two.
//!
//! No thread of Weft enters the interpreter. Removed values and log events wait in the queues of
//! `process` until the application's next call.

#![deny(unsafe_code)]

mod cache;
mod function;
mod guard;
mod handle;
mod joining;
mod key;
mod log;
mod peer;
mod pending;
mod process;
mod raw;
mod register;
mod roster;
mod settings;

use pyo3::prelude::*;

pyo3::create_exception!(
    weft_mesh,
    MeshError,
    pyo3::exceptions::PyRuntimeError,
    "Other processes cannot be reached, or have not confirmed an invalidation."
);

// The GIL is what serialises the start and the end of a peer.
#[pymodule(name = "_native", gil_used = true)]
fn native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    raw::on_fork(process::count_fork, process::forget_parent)?;
    log::install();
    process::find_logger(module.py())?;
    module.add("MeshError", module.py().get_type::<MeshError>())?;
    module.add("__version__", env!("CARGO_PKG_VERSION"))?;
    module.add_class::<cache::Store>()?;
    module.add_class::<cache::Reservation>()?;
    module.add_class::<cache::Reservations>()?;
    module.add_class::<cache::Writer>()?;
    module.add_class::<cache::Hits>()?;
    module.add_function(wrap_pyfunction!(cache::dependent_hits, module)?)?;
    module.add_function(wrap_pyfunction!(cache::names_tags, module)?)?;
    module.add_class::<guard::Guard>()?;
    module.add_class::<function::Function>()?;
    module.add_class::<key::Template>()?;
    module.add_class::<handle::Handle>()?;
    module.add_function(wrap_pyfunction!(key::simple_text, module)?)?;
    module.add_function(wrap_pyfunction!(key::set_uuid_type, module)?)?;
    module.add_function(wrap_pyfunction!(handle::running_peer, module)?)?;
    module.add_function(wrap_pyfunction!(handle::start_peer, module)?)?;
    module.add_class::<pending::Pending>()?;
    module.add_function(wrap_pyfunction!(pending::file_age, module)?)?;
    module.add_function(wrap_pyfunction!(pending::monotonic, module)?)?;
    module.add_function(wrap_pyfunction!(pending::sleep, module)?)?;
    module.add_function(wrap_pyfunction!(roster::digest, module)?)?;
    module.add_function(wrap_pyfunction!(roster::roster_addresses, module)?)?;
    module.add_function(wrap_pyfunction!(settings::trim_variable, module)?)?;
    module.add_function(wrap_pyfunction!(settings::parse_setting, module)?)?;
    module.add_function(wrap_pyfunction!(settings::read_keys, module)?)
}
