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
type Text = SmallVec<[u8; 128]>;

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
        let call = Call { receiver: None, args, kwargs };
        self.with_text(call, |text| PyString::from_bytes(args.py(), text))
    }
}

impl Template {
    /// Calls `read` with the UTF-8 text for a call.
    #[inline(always)]
    pub(crate) fn with_text<R>(
        &self,
        call: Call<'_, '_>,
        read: impl FnOnce(&[u8]) -> PyResult<R>,
    ) -> PyResult<R> {
        let (mut digits, mut out) = (itoa::Buffer::new(), Text::new());
        let Some(field) = self.sole_field() else {
            self.write(call, &mut out)?;
            return read(&out);
        };
        // Most keys are one number or string, which needs no copy.
        let value = field.value(call)?;
        let text = match plain_text(&value, &mut digits) {
            Some(text) if !text.starts_with('\\') => text.as_bytes(),
            _ => self.write_value(field, &value, &mut out).map(|()| &*out)?,
        };
        read(text)
    }

    #[inline]
    fn sole_field(&self) -> Option<&Field> {
        match &*self.fields {
            [field] if self.prefix.is_empty() && field.suffix.is_empty() => Some(field),
            _ => None,
        }
    }

    fn write(&self, call: Call<'_, '_>, out: &mut Text) -> PyResult<()> {
        append(&self.prefix, out);
        for field in &self.fields {
            self.write_value(field, &field.value(call)?, out)?;
            append(&field.suffix, out);
        }
        Ok(())
    }

    #[inline]
    fn write_value(&self, field: &Field, value: &Bound<'_, PyAny>, out: &mut Text) -> PyResult<()> {
        match plain_text(value, &mut itoa::Buffer::new()) {
            Some(text) => self.escape(text, out),
            None if value.is_none() => append(NONE, out),
            None => self.escape(&key_text(&field.label, value)?, out),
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
    #[inline(always)]
    fn value<'py>(&self, call: Call<'_, 'py>) -> PyResult<Bound<'py, PyAny>> {
        let position = match (self.position, call.receiver) {
            (Some(0), Some(receiver)) => return self.follow(receiver.clone()),
            (position, receiver) => position.map(|at| at - usize::from(receiver.is_some())),
        };
        self.follow(match position.filter(|&position| position < call.args.len()) {
            Some(position) => call.args.get_item(position)?,
            None => self.keyword_or_default(call)?,
        })
    }

    #[inline(always)]
    fn follow<'py>(&self, mut value: Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
        for attribute in &self.attributes {
            value = value.getattr(attribute)?;
        }
        Ok(value)
    }

    fn keyword_or_default<'py>(&self, call: Call<'_, 'py>) -> PyResult<Bound<'py, PyAny>> {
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

#[inline]
fn append(text: &str, out: &mut Text) {
    if !text.is_empty() {
        out.extend_from_slice(text.as_bytes());
    }
}

/// Returns the text of the most common types without an allocation.
#[inline(always)]
fn plain_text<'a>(value: &'a Bound<'_, PyAny>, digits: &'a mut itoa::Buffer) -> Option<&'a str> {
    if value.is_exact_instance_of::<PyInt>() {
        return value.extract::<i64>().ok().map(|number| digits.format(number));
    }
    value.cast_exact::<PyString>().ok()?.to_str().ok()
}

/// Returns the text of a value, without escaping. `label` names it in errors.
#[pyfunction]
pub(crate) fn key_text(label: &str, value: &Bound<'_, PyAny>) -> PyResult<String> {
    if let Some(text) = plain_text(value, &mut itoa::Buffer::new()) {
        return Ok(text.to_owned());
    }
    if value.is_none() {
        return Ok(NONE.to_owned());
    }
    if let Ok(text) = value.cast::<PyString>() {
        return text.to_str().map(str::to_owned).map_err(|error| {
            PyValueError::new_err(format!("cannot use `{label}` in a key: {error}"))
        });
    }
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
