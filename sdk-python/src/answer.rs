//! Converts answers of the Rust client into Python objects.

use bytes::Bytes;
use pyo3::{
    Bound, IntoPyObject, Py, PyAny, PyErr, PyResult, Python,
    sync::PyOnceLock,
    types::{PyAnyMethods, PyBool, PyBytes, PyDict, PyDictMethods, PyList, PyNone},
};
use quorate::{
    Error, Lookup,
    bridge::{Answer, Pinged},
};

use crate::{
    client_bucket::ClientBucket,
    error,
    found::{Absent, Found, Stored},
    packer::Packer,
    scanned::Scanned,
    updated::Updated,
    values::{self, Names},
};

/// The Python type that the caller expects, where the answer alone does not determine it. Reads carry their keys for
/// `DecodeError`.
pub(crate) enum Shape {
    /// The answer alone determines the type.
    Plain,
    /// `Found` or `None`.
    Found(Bytes),
    /// `Found`, or an `Absent` with the context.
    Lookup(Bytes),
    /// A list of `Found` and `None`. If the flag is set, it also has the exceptions, which are otherwise raised.
    Reads(Vec<Bytes>, bool),
    /// A list of `Stored`, with the same flag.
    Writes(bool),
    /// A list of decoded values.
    Decoded(Bytes),
}

/// The context needed to convert an answer.
pub(crate) struct Conversion<'a, 'py> {
    pub(crate) py: Python<'py>,
    pub(crate) names: &'a Names,
    pub(crate) bucket: &'a ClientBucket,
    pub(crate) packer: Packer,
}

impl<'py> Conversion<'_, 'py> {
    /// Converts an answer into a Python object.
    pub(crate) fn object(&mut self, answer: Answer, shape: Shape) -> PyResult<Bound<'py, PyAny>> {
        static PAGE: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
        let py = self.py;
        match (answer, shape) {
            (Answer::Read(Lookup::Absent(absent)), Shape::Lookup(_)) => {
                Ok(Bound::new(py, Absent::new(absent, self.names, &mut self.packer))?.into_any())
            }
            (Answer::Read(lookup), Shape::Found(key) | Shape::Lookup(key)) => self.found((lookup, key)),
            (Answer::Exists(exists), _) => Ok(PyBool::new(py, exists).to_owned().into_any()),
            (Answer::Stored(stored), _) => self.stored(stored),
            (Answer::Updated(Some(updated)), Shape::Decoded(key)) => {
                let stored = pyo3::PyClassInitializer::from(Stored::new(updated.stored, self.names, &mut self.packer));
                let updated = Updated::new(py, &updated.values, self.bucket.format(), self.bucket.origin(key));
                Ok(Bound::new(py, stored.add_subclass(updated))?.into_any())
            }
            (Answer::Reads(results), Shape::Reads(keys, return_errors)) => {
                let failure = Error::of_batch(&results, false).filter(|_| !return_errors);
                let results = results.into_iter().zip(keys).map(|(result, key)| result.map(|lookup| (lookup, key)));
                self.each(results, failure, Self::found)
            }
            (Answer::Writes(results), Shape::Writes(return_errors)) => {
                let failure = Error::of_batch(&results, true).filter(|_| !return_errors);
                self.each(results.into_iter(), failure, Self::stored)
            }
            (Answer::Values(values), Shape::Decoded(key)) => {
                let (origin, codec) = (self.bucket.origin(key), self.bucket.format().codec.as_ref());
                let decoded = values.iter().map(|value| origin.decode(codec, &PyBytes::new(py, value)));
                Ok(PyList::new(py, decoded.collect::<PyResult<Vec<_>>>()?)?.into_any())
            }
            (Answer::Values(values), _) => {
                Ok(PyList::new(py, values.iter().map(|value| PyBytes::new(py, value)))?.into_any())
            }
            (Answer::Updated(None) | Answer::Closed, _) => Ok(PyNone::get(py).to_owned().into_any()),
            (Answer::List(page), _) => {
                PAGE.import(py, "quorate.values", "Page")?.call1((self.scanned(page.items)?, page.next))
            }
            (Answer::Page(page), _) => self.scanned(page),
            (Answer::Explanation(explanation), _) => values::explanation(py, &explanation, &self.names.layout),
            (Answer::Stats(stats), _) => values::stats(py, &stats),
            (Answer::Pings(pings), _) => self.pings(pings),
            (
                Answer::Read(_)
                | Answer::Reads(_)
                | Answer::Writes(_)
                | Answer::Updated(_)
                | Answer::Connected(_)
                | Answer::Event(_),
                _,
            ) => Err(error::unforeseen(py, "the native client returned an answer of the wrong kind")),
        }
    }

    fn found(&mut self, (lookup, key): (Lookup, Bytes)) -> PyResult<Bound<'py, PyAny>> {
        let py = self.py;
        let Lookup::Found(found) = lookup else { return Ok(PyNone::get(py).to_owned().into_any()) };
        let found = Found::new(py, found, self.names, self.bucket.format(), self.bucket.origin(key), &mut self.packer);
        Ok(Bound::new(py, found)?.into_any())
    }

    fn stored(&mut self, stored: quorate::Stored) -> PyResult<Bound<'py, PyAny>> {
        Ok(Bound::new(self.py, Stored::new(stored, self.names, &mut self.packer))?.into_any())
    }

    fn scanned(&mut self, page: Vec<quorate::Scanned>) -> PyResult<Bound<'py, PyAny>> {
        let (py, format) = (self.py, self.bucket.format());
        let page = page.into_iter().map(|scanned| Scanned::new(py, scanned, self.names, format, &mut self.packer));
        Ok(PyList::new(py, page.collect::<PyResult<Vec<_>>>()?)?.into_any())
    }

    /// Builds a list with one item per result: its value, or its exception. Raises `failure` with that list, if given.
    fn each<T>(
        &mut self,
        results: impl Iterator<Item = Result<T, Error>>,
        failure: Option<Error>,
        convert: fn(&mut Self, T) -> PyResult<Bound<'py, PyAny>>,
    ) -> PyResult<Bound<'py, PyAny>> {
        let py = self.py;
        let object = |result| match result {
            Ok(value) => convert(self, value),
            Err(error) => error::exception(py, &error),
        };
        let objects = PyList::new(py, results.map(object).collect::<PyResult<Vec<_>>>()?)?;
        let Some(failure) = failure else { return Ok(objects.into_any()) };
        let exception = error::exception(py, &failure)?;
        exception.setattr("results", objects)?;
        Err(PyErr::from_value(exception))
    }

    fn pings(&self, pings: Vec<Pinged>) -> PyResult<Bound<'py, PyAny>> {
        let by_name = PyDict::new(self.py);
        for Pinged { name, took, .. } in pings {
            let took = match took {
                Ok(took) => took.as_secs_f64().into_pyobject(self.py)?.into_any(),
                Err(error) => error::exception(self.py, &error)?,
            };
            by_name.set_item(name, took)?;
        }
        Ok(by_name.into_any())
    }
}
