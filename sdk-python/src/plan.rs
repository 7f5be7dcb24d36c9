//! Converts between Python values and JSON by following a plan, which `quorate._plans` makes once for each type.
//!
//! A plan accepts only values of exactly the classes that it names. For any other it returns `None` and gives no
//! reason: the caller then uses its general conversion, which handles subclasses and reports errors.

use std::{borrow::Cow, ops::Range};

use pyo3::{
    Bound, Py, PyAny, PyErr, PyResult, PyTraverseError, PyVisit, Python,
    exceptions::{PyException, PyValueError},
    pyclass, pyfunction, pymethods,
    types::{
        PyAnyMethods, PyBool, PyBoolMethods, PyDict, PyDictMethods, PyFloat, PyFloatMethods, PyInt, PyList,
        PyListMethods, PyString, PyStringMethods, PyTuple, PyTupleMethods,
    },
};
use quorate::bridge::json;

/// The most nodes on the path to a value. It bounds the recursion, also for a circular value, and stays below the
/// nesting of 200 that pydantic can read back.
const DEPTH_MAX: usize = 128;

/// The magnitudes that Python writes without an exponent. It spells exponents differently from Rust.
const POSITIONAL: Range<f64> = 1e-4..1e16;

/// A graph of nodes, which refer to each other by index so that a type can contain itself.
#[pyclass(frozen, module = "quorate._native")]
pub(crate) struct Plan {
    nodes: Vec<Node>,
    root: usize,
}

enum Node {
    Null,
    Bool,
    Int,
    Float,
    Str,
    /// A list or a tuple of such items.
    List(usize),
    /// A dict from strings to such items.
    Dict(usize),
    /// The first of these nodes that fits.
    Either(Vec<usize>),
    Converted(Converted),
    Record(Record),
}

/// A class whose instances are stored as values of another node. Without a function, that direction never fits.
struct Converted {
    class: Py<PyAny>,
    write: Option<Py<PyAny>>,
    read: Option<Py<PyAny>>,
    stored: usize,
}

/// A class whose attributes are stored as an object, and are the keyword arguments of its constructor.
struct Record {
    class: Py<PyAny>,
    /// In the order of their stored names.
    fields: Vec<Field>,
    is_writable: bool,
    /// An attribute that is not stored, and must therefore be empty.
    unstored: Option<Py<PyString>>,
}

struct Field {
    attribute: Py<PyString>,
    name: Py<PyString>,
    /// The name as JSON, with its colon.
    label: Vec<u8>,
    node: usize,
}

/// Why a plan was not followed to its end.
enum Stop {
    Misfit,
    Raised(PyErr),
}

#[pymethods]
impl Plan {
    #[new]
    #[pyo3(signature = (nodes, root, /))]
    fn new(nodes: Vec<(String, Bound<'_, PyAny>)>, root: usize) -> PyResult<Self> {
        let nodes = nodes.into_iter().map(|(kind, parts)| Node::new(&kind, &parts));
        Ok(Self { nodes: nodes.collect::<PyResult<_>>()?, root })
    }

    /// Returns the value as JSON with sorted names and no spaces, or `None` if it does not fit.
    #[pyo3(signature = (value, /))]
    fn write<'py>(&self, value: &Bound<'py, PyAny>) -> PyResult<Option<Bound<'py, PyString>>> {
        // Most values are small, and then need one allocation.
        let mut json = Vec::with_capacity(512);
        let written = if_fitting(value.py(), self.write_node(self.root, value, 0, &mut json))?;
        written.map(|()| PyString::from_bytes(value.py(), &json)).transpose()
    }

    /// Converts parsed JSON. Returns `None` if it does not fit.
    #[pyo3(signature = (value, /))]
    fn read<'py>(&self, value: &Bound<'py, PyAny>) -> PyResult<Option<Bound<'py, PyAny>>> {
        if_fitting(value.py(), self.read_node(self.root, value, 0))
    }

    /// A class may keep its own codec, which makes a reference cycle.
    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        for node in &self.nodes {
            if let Node::Converted(Converted { class, write, read, .. }) = node {
                visit.call(class)?;
                visit.call(write)?;
                visit.call(read)?;
            } else if let Node::Record(record) = node {
                visit.call(&record.class)?;
            }
        }
        Ok(())
    }
}

impl Plan {
    fn node(&self, index: usize, depth: usize) -> Result<&Node, Stop> {
        self.nodes.get(index).filter(|_| depth < DEPTH_MAX).ok_or(Stop::Misfit)
    }

    fn write_node(&self, node: usize, value: &Bound<'_, PyAny>, depth: usize, json: &mut Vec<u8>) -> Result<(), Stop> {
        let (py, below) = (value.py(), depth + 1);
        match self.node(node, depth)? {
            Node::Null => {
                require(value.is_none())?;
                json.extend_from_slice(b"null");
            }
            Node::Bool => json::write_scalar(&fit(value.cast_exact::<PyBool>())?.is_true(), json),
            Node::Int => match fit(value.cast_exact::<PyInt>())?.extract::<i64>() {
                Ok(integer) => json::write_scalar(&integer, json),
                Err(_) => json::write_scalar(&value.extract::<i128>()?, json),
            },
            Node::Float => write_float(fit(value.cast_exact())?, json)?,
            Node::Str => json::write_scalar(fit(value.cast_exact::<PyString>())?.to_str()?, json),
            Node::List(item) => {
                let write = |each, json: &mut Vec<u8>| self.write_node(*item, &each, below, json);
                match value.cast_exact::<PyList>() {
                    Ok(list) => write_each(*b"[]", list.iter(), json, write)?,
                    Err(_) => write_each(*b"[]", fit(value.cast_exact::<PyTuple>())?.iter(), json, write)?,
                }
            }
            Node::Dict(item) => self.write_dict(*item, fit(value.cast_exact())?, below, json)?,
            Node::Either(choices) => {
                let start = json.len();
                first_fitting(choices, |choice| {
                    json.truncate(start);
                    self.write_node(choice, value, below, json)
                })?;
            }
            Node::Converted(Converted { class, write, stored, .. }) => {
                let write = write.as_ref().filter(|_| value.get_type().is(class)).ok_or(Stop::Misfit)?;
                self.write_node(*stored, &write.bind(py).call1((value,))?, below, json)?;
            }
            Node::Record(Record { class, fields, is_writable, unstored }) => {
                require(*is_writable && value.get_type().is(class))?;
                if let Some(unstored) = unstored {
                    require(!value.getattr(unstored)?.is_truthy()?)?;
                }
                write_each(*b"{}", fields, json, |field, json| {
                    json.extend_from_slice(&field.label);
                    self.write_node(field.node, &value.getattr(&field.attribute)?, below, json)
                })?;
            }
        }
        Ok(())
    }

    fn write_dict(&self, item: usize, dict: &Bound<'_, PyDict>, depth: usize, json: &mut Vec<u8>) -> Result<(), Stop> {
        // A snapshot, because a conversion or another thread may change the dict.
        let entries: Vec<_> = pyo3::sync::critical_section::with_critical_section(dict, || dict.iter().collect());
        let mut members = Vec::with_capacity(entries.len());
        for (name, value) in &entries {
            members.push((fit(name.cast_exact::<PyString>())?.to_str()?, value));
        }
        members.sort_unstable_by_key(|(name, _)| *name);
        write_each(*b"{}", members, json, |(name, value), json| {
            write_label(name, json);
            self.write_node(item, value, depth, json)
        })
    }

    fn read_node<'py>(&self, node: usize, value: &Bound<'py, PyAny>, depth: usize) -> Result<Bound<'py, PyAny>, Stop> {
        let (py, below) = (value.py(), depth + 1);
        let unchanged = |fits| require(fits).map(|()| value.clone());
        match self.node(node, depth)? {
            Node::Null => unchanged(value.is_none()),
            Node::Bool => unchanged(value.is_exact_instance_of::<PyBool>()),
            Node::Int => unchanged(value.is_exact_instance_of::<PyInt>()),
            Node::Float => unchanged(value.is_exact_instance_of::<PyFloat>()),
            Node::Str => unchanged(value.is_exact_instance_of::<PyString>()),
            Node::List(item) => {
                let items = fit(value.cast_exact::<PyList>())?.iter().map(|each| self.read_node(*item, &each, below));
                Ok(PyList::new(py, items.collect::<Result<Vec<_>, _>>()?)?.into_any())
            }
            Node::Dict(item) => {
                let (stored, dict) = (fit(value.cast_exact::<PyDict>())?, PyDict::new(py));
                for (name, each) in stored.iter() {
                    dict.set_item(name, self.read_node(*item, &each, below)?)?;
                }
                Ok(dict.into_any())
            }
            Node::Either(choices) => first_fitting(choices, |choice| self.read_node(choice, value, below)),
            Node::Converted(Converted { read, stored, .. }) => {
                let read = read.as_ref().ok_or(Stop::Misfit)?;
                Ok(read.bind(py).call1((self.read_node(*stored, value, below)?,))?)
            }
            Node::Record(Record { class, fields, .. }) => {
                let (stored, arguments) = (fit(value.cast_exact::<PyDict>())?, PyDict::new(py));
                for field in fields {
                    if let Some(each) = stored.get_item(&field.name)? {
                        arguments.set_item(&field.attribute, self.read_node(field.node, &each, below)?)?;
                    }
                }
                Ok(class.bind(py).call((), Some(&arguments))?)
            }
        }
    }
}

impl Node {
    fn new(kind: &str, parts: &Bound<'_, PyAny>) -> PyResult<Self> {
        Ok(match kind {
            "null" => Self::Null,
            "bool" => Self::Bool,
            "int" => Self::Int,
            "float" => Self::Float,
            "str" => Self::Str,
            "list" => Self::List(parts.extract()?),
            "dict" => Self::Dict(parts.extract()?),
            "either" => Self::Either(parts.extract()?),
            "converted" => {
                let (class, write, read, stored) = parts.extract()?;
                Self::Converted(Converted { class, write, read, stored })
            }
            "record" => {
                let (class, fields, is_writable, unstored): (_, Vec<(String, String, usize)>, _, _) =
                    parts.extract()?;
                let fields =
                    fields.iter().map(|(name, attribute, node)| Field::new(parts.py(), name, attribute, *node));
                Self::Record(Record { class, fields: fields.collect(), is_writable, unstored })
            }
            _ => return Err(PyValueError::new_err(format!("a plan has no node of the kind {kind}"))),
        })
    }
}

impl Field {
    fn new(py: Python<'_>, name: &str, attribute: &str, node: usize) -> Self {
        let mut label = Vec::new();
        write_label(name, &mut label);
        let (attribute, name) = (PyString::intern(py, attribute).unbind(), PyString::new(py, name).unbind());
        Self { attribute, name, label, node }
    }
}

impl From<PyErr> for Stop {
    fn from(error: PyErr) -> Self {
        Self::Raised(error)
    }
}

/// Returns the numbers of a JSON document, including integers, that would be rounded if a float held them.
#[pyfunction]
#[pyo3(signature = (data, /))]
pub(crate) fn inexact_numbers(data: Cow<'_, [u8]>) -> Vec<String> {
    json::long_numbers(&data).into_iter().filter(|number| json::is_rounded(number)).map(str::to_owned).collect()
}

/// An ordinary exception counts as a misfit, because the general conversion raises it again with its place.
fn if_fitting<T>(py: Python<'_>, result: Result<T, Stop>) -> PyResult<Option<T>> {
    match result {
        Err(Stop::Raised(error)) if !error.is_instance_of::<PyException>(py) => Err(error),
        result => Ok(result.ok()),
    }
}

fn first_fitting<T>(choices: &[usize], follow: impl FnMut(usize) -> Result<T, Stop>) -> Result<T, Stop> {
    let mut results = choices.iter().copied().map(follow);
    results.find(|result| !matches!(result, Err(Stop::Misfit))).unwrap_or(Err(Stop::Misfit))
}

fn require(fits: bool) -> Result<(), Stop> {
    fits.then_some(()).ok_or(Stop::Misfit)
}

fn fit<T, E>(cast: Result<T, E>) -> Result<T, Stop> {
    cast.map_err(|_| Stop::Misfit)
}

fn write_each<T>(
    [open, close]: [u8; 2],
    items: impl IntoIterator<Item = T>,
    json: &mut Vec<u8>,
    write: impl Fn(T, &mut Vec<u8>) -> Result<(), Stop>,
) -> Result<(), Stop> {
    json.push(open);
    for (at, item) in items.into_iter().enumerate() {
        if at > 0 {
            json.push(b',');
        }
        write(item, json)?;
    }
    json.push(close);
    Ok(())
}

fn write_label(name: &str, json: &mut Vec<u8>) {
    json::write_scalar(name, json);
    json.push(b':');
}

/// Writes what `repr` returns, because equal values must stay equal bytes.
fn write_float(float: &Bound<'_, PyFloat>, json: &mut Vec<u8>) -> Result<(), Stop> {
    let number = float.value();
    require(number.is_finite())?;
    if number == 0.0 || POSITIONAL.contains(&number.abs()) {
        json::write_scalar(&number, json);
    } else {
        json.extend_from_slice(float.repr()?.to_str()?.as_bytes());
    }
    Ok(())
}
