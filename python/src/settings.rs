//! Parses the mesh's settings by the library's rules.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use pyo3::IntoPyObjectExt as _;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use weft::Key;
use weft::setting::{secret, value, variables};
use weft::text::{excerpt, list};

/// Returns a variable's value without the padding that pasted text carries.
#[pyfunction]
pub(crate) fn trim_variable(value: &[u8]) -> Vec<u8> {
    str::from_utf8(value).map_or(value, |text| value::unpadded(text).as_bytes()).to_vec()
}

/// Returns the normalised value of the setting `name`. Errors never quote a secret.
#[pyfunction]
pub(crate) fn parse_setting(py: Python<'_>, name: &str, text: &str) -> PyResult<Py<PyAny>> {
    let parsed = match name {
        "cluster" => value::cluster(text).map(|it| it.as_str().into_py_any(py)),
        "seed" => seeds(text).map(|it| it.into_py_any(py)),
        "key" => secret::parse_keyring(text).map(|keys| texts(&keys).into_py_any(py)),
        "bind" => bind(text).map(|(ip, port)| (ip.to_string(), port).into_py_any(py)),
        "advertise" => advertise(text).map(|ip| ip.to_string().into_py_any(py)),
        "horizon" => value::horizon(text).map(|policy| policy.word().into_py_any(py)),
        "caching" => value::switch(text).map(|is_on| is_on.into_py_any(py)),
        _ => Err(format!("{name} is not a setting")),
    };
    parsed.map_err(|problem| PyValueError::new_err(variables::redact(text, problem)))?
}

/// Returns the keys in a key file.
#[pyfunction]
pub(crate) fn read_keys(path: PathBuf) -> PyResult<Vec<String>> {
    secret::read_keyring(&path).map(|keys| texts(&keys)).map_err(PyValueError::new_err)
}

fn texts(keys: &[Key]) -> Vec<String> {
    keys.iter().map(|key| key.to_text().to_string()).collect()
}

fn seeds(text: &str) -> Result<Vec<String>, String> {
    let items = list::split_all(&[text]).map_err(|error| error.to_string())?;
    items.iter().map(|item| value::seed(item)).collect()
}

/// Returns an address, and the first port of the workers' range if it is given.
fn bind(text: &str) -> Result<(IpAddr, Option<u16>), String> {
    match value::ip_alone(text) {
        Some(ip) => Ok((ip, None)),
        None => match value::bind(text)? {
            addr if addr.port() == 0 => Err("the port must be from 1 to 65535, not 0".to_owned()),
            addr => Ok((addr.ip(), Some(addr.port()))),
        },
    }
}

fn advertise(text: &str) -> Result<IpAddr, String> {
    let has_port =
        || format!("{} is not an IP address; each worker has its own port", excerpt(text));
    let ip = value::ip_alone(text).ok_or_else(has_port)?;
    value::reachable(&SocketAddr::new(ip, 1).to_string(), 1)
        .map(|addr| addr.ip())
        .map_err(|_| format!("other hosts cannot send to {ip}; give one of this host's addresses"))
}
