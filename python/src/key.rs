//! Formats arguments as keys and tags. `weft_mesh/_templates.py` parses the templates.

use pyo3::exceptions::{PyTypeError, PyValueError};
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyBool, PyDict, PyInt, PyString, PyTuple};
use smallvec::SmallVec;

/// The text of `None`, as in PostgreSQL's `COPY`.
const NONE: &str = "\\N";

static TYPES: PyOnceLock<Types> = PyOnceLock::new();

/// UTF-8 text. Most keys fit without an allocation.
pub(crate) type Text = SmallVec<[u8; 128]>;

/// The arguments of one call.
#[derive(Clone, Copy)]
pub(crate) struct Call<'a, 'py> {
    /// The instance of a bound method, which precedes `args`.
    pub(crate) receiver: Option<&'a Bound<'py, PyAny>>,
    pub(crate) args: &'a Bound<'py, PyTuple>,
    pub(crate) kwargs: Option<&'a Bound<'py, PyDict>>,
}

/// A key or tag with fields, such as `user:{id}`.
#[pyclass(frozen, module = "weft_mesh._native")]
pub(crate) struct Template {
    prefix: String,
    fields: Vec<Field>,
    /// The characters that are escaped in values. Empty unless there are several fields.
    escaped: Vec<char>,
}

#[derive(FromPyObject)]
struct Field {
    /// The field as the template spells it.
    label: String,
    parameter: Py<PyString>,
    /// `None` for a keyword-only parameter.
    position: Option<usize>,
    /// Has the parameter's default value, if there is one.
    default: Vec<Py<PyAny>>,
    attributes: Vec<Py<PyString>>,
    /// The text up to the next field.
    suffix: String,
}

struct Types {
    uuid: Py<PyAny>,
    date: Py<PyAny>,
    datetime: Py<PyAny>,
}

#[pymethods]
impl Template {
    #[new]
    const fn new(prefix: String, fields: Vec<Field>, escaped: Vec<char>) -> Self {
        Self { prefix, fields, escaped }
    }

    fn format<'py>(
        &self,
        args: &Bound<'py, PyTuple>,
        kwargs: Option<&Bound<'py, PyDict>>,
    ) -> PyResult<Bound<'py, PyString>> {
        let mut text = Text::new();
        self.write(Call { receiver: None, args, kwargs }, &mut text)?;
        PyString::from_bytes(args.py(), &text)
    }
}

impl Template {
    #[inline]
    pub(crate) fn write(&self, call: Call<'_, '_>, out: &mut Text) -> PyResult<()> {
        append(&self.prefix, out);
        for field in &self.fields {
            let mut value = field.argument(call)?;
            for attribute in &field.attributes {
                value = value.getattr(attribute)?;
            }
            if value.is_none() {
                append(NONE, out);
            } else {
                with_text(&field.label, &value, |text| self.escape(text, out))?;
            }
            append(&field.suffix, out);
        }
        Ok(())
    }

    /// Appends a value, so that no two strings give the same key, nor that of `None`.
    #[inline]
    fn escape(&self, text: &str, out: &mut Text) {
        if self.escaped.is_empty() {
            if text.starts_with('\\') && text.trim_start_matches('\\') == "N" {
                out.push(b'\\');
            }
            return append(text, out);
        }
        let mut start = 0;
        for (at, _) in text.match_indices(&*self.escaped) {
            append(&text[start..at], out);
            out.push(b'\\');
            start = at;
        }
        append(&text[start..], out);
    }
}

impl Field {
    #[inline]
    fn argument<'py>(&self, call: Call<'_, 'py>) -> PyResult<Bound<'py, PyAny>> {
        let position = match (self.position, call.receiver) {
            (Some(0), Some(receiver)) => return Ok(receiver.clone()),
            (position, receiver) => position.map(|at| at - usize::from(receiver.is_some())),
        };
        if let Some(position) = position.filter(|&position| position < call.args.len()) {
            return call.args.get_item(position);
        }
        let keyword = call.kwargs.map(|kwargs| kwargs.get_item(&self.parameter)).transpose()?;
        let default = || Some(self.default.first()?.bind(call.args.py()).clone());
        keyword.flatten().or_else(default).ok_or_else(|| {
            PyTypeError::new_err(format!("missing required argument: '{}'", self.parameter))
        })
    }
}

/// Looks up the accepted types now, because a fork could interrupt a later import.
pub(crate) fn import_types(py: Python<'_>) -> PyResult<()> {
    let import = |module, name| py.import(module)?.getattr(name).map(Bound::unbind);
    let (date, datetime) = (import("datetime", "date")?, import("datetime", "datetime")?);
    let uuid = import("uuid", "UUID")?;
    TYPES.get_or_init(py, || Types { uuid, date, datetime });
    Ok(())
}

/// Returns the text of a whole key or tag. A string is taken as it is.
#[pyfunction]
pub(crate) fn key_text(label: &str, value: &Bound<'_, PyAny>) -> PyResult<String> {
    if value.is_none() { Ok(NONE.to_owned()) } else { with_text(label, value, str::to_owned) }
}

#[inline]
fn append(text: &str, out: &mut Text) {
    if !text.is_empty() {
        out.extend_from_slice(text.as_bytes());
    }
}

#[inline]
fn with_text<R>(
    label: &str,
    value: &Bound<'_, PyAny>,
    read: impl FnOnce(&str) -> R,
) -> PyResult<R> {
    if value.is_exact_instance_of::<PyInt>()
        && let Ok(number) = value.extract::<i64>()
    {
        return Ok(read(itoa::Buffer::new().format(number)));
    }
    if let Ok(text) = value.cast::<PyString>() {
        return text.to_str().map(read).map_err(|error| {
            PyValueError::new_err(format!("cannot use `{label}` in a key: {error}"))
        });
    }
    other_text(label, value).map(|text| read(&text))
}

fn other_text(label: &str, value: &Bound<'_, PyAny>) -> PyResult<String> {
    let py = value.py();
    let types = TYPES.get(py).expect("invariant: the module has been initialised");
    if let Ok(flag) = value.cast::<PyBool>() {
        return Ok(flag.is_true().to_string());
    }
    if value.is_instance(types.uuid.bind(py))? {
        let mut text = format!("{:032x}", value.getattr(intern!(py, "int"))?.extract::<u128>()?);
        [20, 16, 12, 8].into_iter().for_each(|at| text.insert(at, '-'));
        return Ok(text);
    }
    // The methods of the base types, because a subclass such as `IntEnum` may print a name.
    if value.is_instance_of::<PyInt>() {
        return py.get_type::<PyInt>().call_method1("__repr__", (value,))?.extract();
    }
    // Equal instants can have different texts, so an invalidation could miss a `datetime`.
    if value.is_instance(types.date.bind(py))? && !value.is_instance(types.datetime.bind(py))? {
        return types.date.bind(py).call_method1("isoformat", (value,))?.extract();
    }
    Err(PyTypeError::new_err(format!(
        "cannot use `{label}` in a key: it is a {}, not a str, int, bool, UUID, date or None; \
         convert it, or give `cached` a key template that omits it or names one of its attributes",
        value.get_type().name()?
    )))
}
