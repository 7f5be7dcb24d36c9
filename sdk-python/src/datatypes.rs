//! Converts the arguments and contents of counters, sets and maps.

use bytes::Bytes;
use pyo3::{
    Bound, PyAny, PyResult, Python, pyfunction,
    types::{PyAnyMethods, PyBytes, PyBytesMethods},
};
use quorate::{
    bridge,
    types::{Edit, Kind},
};

use crate::{argument, error};

/// Decodes a key's values as a counter, set or map, and returns its type and its content as strings. Returns `None` for
/// any other value.
#[pyfunction]
#[pyo3(signature = (values, /))]
pub(crate) fn view<'py>(
    py: Python<'py>,
    values: Vec<Bound<'py, PyBytes>>,
) -> Option<(&'static str, Vec<Bound<'py, PyBytes>>)> {
    let values: Vec<Bytes> = values.into_iter().map(|value| Bytes::copy_from_slice(value.as_bytes())).collect();
    let (kind, texts) = bridge::view_siblings(&values)?;
    Some((kind.name(), texts.iter().map(|text| PyBytes::new(py, text)).collect()))
}

pub(crate) fn kind(py: Python<'_>, name: &str) -> PyResult<Kind> {
    let known = [Kind::Counter, Kind::Set, Kind::Map].into_iter().find(|kind| kind.name() == name);
    known.ok_or_else(|| error::unforeseen(py, "unknown data type"))
}

/// Converts Python tuples of `(verb, member or field, operand)` into edits.
pub(crate) fn edits(kind: Kind, edits: &Bound<'_, PyAny>) -> PyResult<Vec<Edit>> {
    let what = if kind == Kind::Set { "member" } else { "field" };
    let edit = |edit: PyResult<Bound<'_, PyAny>>| {
        let (verb, name, operand): (String, Bound<'_, PyAny>, Bound<'_, PyAny>) = edit?.extract()?;
        let name = utf8(&name, what)?;
        Ok(match verb.as_str() {
            "add" => Edit::Add(name),
            "put" => Edit::Put(name, utf8(&operand, "value")?),
            "increment" => Edit::Increment(name, argument::integer(&operand, "by")?),
            "remove" => Edit::Remove(name),
            "clear" => Edit::Clear,
            _ => return Err(error::unforeseen(edits.py(), "unknown edit")),
        })
    };
    edits.try_iter()?.map(edit).collect()
}

fn utf8(text: &Bound<'_, PyAny>, what: &str) -> PyResult<String> {
    String::from_utf8(argument::data(text, what)?.into())
        .map_err(|cause| error::invalid(text.py(), &format!("{what}: expected UTF-8 text: {cause}")))
}
