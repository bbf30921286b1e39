//! Formats arguments as keys and tags. `weft_mesh/_templates.py` parses the templates.

use std::sync::OnceLock;

use pyo3::exceptions::PyTypeError;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::{PyBool, PyDict, PyInt, PyString, PyTuple};
use smallvec::SmallVec;

use crate::raw::callback;

/// The text of `None`, as in PostgreSQL's `COPY`.
const NONE: &str = "\\N";

static UUID: OnceLock<Py<PyAny>> = OnceLock::new();

/// UTF-8 text. Most keys fit without an allocation.
type Text = SmallVec<u8, 128>;

/// The arguments of one call.
#[derive(Clone, Copy)]
pub(crate) struct Call<'a, 'py> {
    /// The instance of a bound method, which precedes `args`.
    pub(crate) receiver: Option<&'a Bound<'py, PyAny>>,
    pub(crate) args: &'a Bound<'py, PyTuple>,
    pub(crate) kwargs: Option<&'a Bound<'py, PyDict>>,
    /// The length of `args`, which takes a call of the interpreter to read.
    pub(crate) count: usize,
}

/// A key or tag with fields, such as `user:{id}`.
#[pyclass(frozen, module = "weft_mesh._native")]
pub(crate) struct Template {
    prefix: String,
    fields: Vec<Field>,
    /// The characters that are escaped in values. Empty unless there are several fields.
    escaped: Vec<char>,
    /// Returns the text and the variant of a value. See `weft_mesh/_keys.py`.
    describe: Py<PyAny>,
}

#[derive(FromPyObject)]
struct Field {
    /// The field as the template spells it.
    label: Py<PyString>,
    parameter: Py<PyString>,
    /// `None` for a keyword-only parameter.
    position: Option<usize>,
    /// Has the parameter's default value, if there is one.
    default: Vec<Py<PyAny>>,
    attributes: Vec<Py<PyString>>,
    /// The text up to the next field.
    suffix: String,
}

impl<'a, 'py> Call<'a, 'py> {
    #[inline(always)]
    pub(crate) fn new(
        receiver: Option<&'a Bound<'py, PyAny>>,
        args: &'a Bound<'py, PyTuple>,
        kwargs: Option<&'a Bound<'py, PyDict>>,
    ) -> Self {
        Self { receiver, args, kwargs, count: args.len() }
    }
}

#[pymethods]
impl Template {
    #[new]
    const fn new(
        prefix: String,
        fields: Vec<Field>,
        escaped: Vec<char>,
        describe: Py<PyAny>,
    ) -> Self {
        Self { prefix, fields, escaped, describe }
    }

    /// Returns the text and the variant for arguments that are given by name.
    fn format<'py>(&self, named: &Bound<'py, PyDict>) -> PyResult<Bound<'py, PyTuple>> {
        let py = named.py();
        self.with_text(Call::new(None, &PyTuple::empty(py), Some(named)), |text, variant| {
            (PyString::from_bytes(py, text)?, variant).into_pyobject(py)
        })
    }
}

impl Template {
    /// Calls `read` with the UTF-8 text and the variant for a call.
    #[inline(always)]
    pub(crate) fn with_text<R>(
        &self,
        call: Call<'_, '_>,
        read: impl FnOnce(&[u8], u64) -> PyResult<R>,
    ) -> PyResult<R> {
        let (mut digits, mut out) = (itoa::Buffer::new(), Text::new());
        let Some(field) = self.sole_field() else {
            let variant = self.write(call, &mut out)?;
            return read(&out, variant);
        };
        // Most keys are one number or string, which needs no copy.
        let value = field.value(call)?;
        let (text, variant) = match plain_text(&value, &mut digits) {
            Some(text) if !text.starts_with('\\') => (text.as_bytes(), 0),
            _ => self.write_value(field, &value, &mut out).map(|variant| (&*out, variant))?,
        };
        read(text, variant)
    }

    #[inline]
    fn sole_field(&self) -> Option<&Field> {
        match &*self.fields {
            [field] if self.prefix.is_empty() && field.suffix.is_empty() => Some(field),
            _ => None,
        }
    }

    fn write(&self, call: Call<'_, '_>, out: &mut Text) -> PyResult<u64> {
        let mut variant = 0_u64;
        append(&self.prefix, out);
        for field in &self.fields {
            variant = variant.rotate_left(1) ^ self.write_value(field, &field.value(call)?, out)?;
            append(&field.suffix, out);
        }
        Ok(variant)
    }

    #[inline]
    fn write_value(
        &self,
        field: &Field,
        value: &Bound<'_, PyAny>,
        out: &mut Text,
    ) -> PyResult<u64> {
        match plain_text(value, &mut itoa::Buffer::new()) {
            Some(text) => self.escape(text, out),
            None if value.is_none() => append(NONE, out),
            None => return self.write_other(field, value, out),
        }
        Ok(0)
    }

    fn write_other(
        &self,
        field: &Field,
        value: &Bound<'_, PyAny>,
        out: &mut Text,
    ) -> PyResult<u64> {
        let py = value.py();
        let (text, variant) = match simple_text(value)? {
            Some(text) => (text, 0),
            None => {
                callback::call(self.describe.bind(py), [field.label.bind(py), value])?.extract()?
            }
        };
        self.escape(&text, out);
        Ok(variant)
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
        self.follow(match position.filter(|&position| position < call.count) {
            Some(position) => call.args.get_item(position)?,
            None => self.keyword_or_default(call)?,
        })
    }

    #[inline(always)]
    fn follow<'py>(&self, mut value: Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
        for attribute in &self.attributes {
            let next = callback::getattr(&value, attribute.bind(value.py()))?;
            callback::release(std::mem::replace(&mut value, next));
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

#[inline]
fn append(text: &str, out: &mut Text) {
    if !text.is_empty() {
        out.extend_from_slice_copy(text.as_bytes());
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

/// Returns the text of a `str`, `int`, `bool`, `UUID` or `None`, without escaping.
/// `weft_mesh/_keys.py` handles all other values.
#[pyfunction]
pub(crate) fn simple_text(value: &Bound<'_, PyAny>) -> PyResult<Option<String>> {
    let py = value.py();
    if let Ok(text) = value.cast::<PyString>() {
        return Ok(text.to_str().ok().map(str::to_owned));
    }
    if let Ok(flag) = value.cast::<PyBool>() {
        return Ok(Some(flag.is_true().to_string()));
    }
    if value.is_instance_of::<PyInt>() {
        return Ok(value.extract::<i64>().ok().map(|number| number.to_string()));
    }
    if UUID.get().is_some_and(|uuid| value.is_exact_instance(uuid.bind(py))) {
        let mut text = format!("{:032x}", value.getattr(intern!(py, "int"))?.extract::<u128>()?);
        [20, 16, 12, 8].into_iter().for_each(|at| text.insert(at, '-'));
        return Ok(Some(text));
    }
    Ok(value.is_none().then(|| NONE.to_owned()))
}

/// Lets `simple_text` recognise UUIDs. Importing their module here would cost every worker memory.
#[pyfunction]
pub(crate) fn set_uuid_type(uuid: Py<PyAny>) {
    UUID.get_or_init(|| uuid);
}
