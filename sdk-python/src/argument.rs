//! Converts Python arguments into Rust types: keys and values (from text or bytes), call options and batch
//! entries. A wrong type raises `TypeError` and a wrong value `InvalidRequestError`, both before anything is sent.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use pyo3::{
    Bound, Py, PyAny, PyResult,
    exceptions::PyTypeError,
    sync::PyOnceLock,
    types::{
        PyAnyMethods, PyBool, PyByteArray, PyByteArrayMethods, PyBytes, PyBytesMethods, PyDict, PyDictMethods,
        PyMapping, PyMappingMethods, PyMemoryView, PyString, PyStringMethods, PyTypeMethods,
    },
};
use quorate::{
    Bucket, Builder, ConflictRule, Consistency, Level, Segment,
    bridge::{self, CallOptions, DeleteEntry, PutEntry},
};

use crate::{context::Context, error, format::Format, packer::Packer};

/// An optional argument as the interpreter passes it. `None` selects the bucket's default.
pub(crate) type Optional<'a, 'py> = Option<&'a Bound<'py, PyAny>>;

/// Converts a key or value: a `str`, `bytes`, a `bytearray` or a `memoryview` of bytes. The bytes are copied, because
/// the caller may modify its buffer while the I/O thread reads it.
///
/// Other objects with the buffer protocol are refused. Their memory is not their value: a NumPy integer would be stored
/// in the machine's byte order, and an array of objects as addresses.
pub(crate) fn data(object: &Bound<'_, PyAny>, what: &str) -> PyResult<Bytes> {
    packed_data(object, what, &mut Packer::default())
}

/// Like [`data`], for one of many keys or values.
fn packed_data(object: &Bound<'_, PyAny>, what: &str, packer: &mut Packer) -> PyResult<Bytes> {
    if let Ok(bytes) = object.cast::<PyBytes>() {
        return Ok(packer.copy(bytes.as_bytes()));
    }
    if let Ok(text) = object.cast::<PyString>() {
        return Ok(packer.copy(text.to_str()?.as_bytes()));
    }
    if let Ok(bytes) = object.cast::<PyByteArray>() {
        return Ok(bytes.to_vec().into());
    }
    let Ok(view) = object.cast::<PyMemoryView>() else { return Err(not_data(object, what)) };
    // A cast hides the type of the items, so the viewed object is checked too.
    let whole = PyMemoryView::from(&view.getattr("obj")?).unwrap_or_else(|_| view.clone());
    if !is_bytes(view)? || !is_bytes(&whole)? {
        return Err(PyTypeError::new_err(format!(
            "{what}: expected a contiguous memoryview of bytes, not one that is cast, strided or of other items; to \
             store its raw memory, pass view.tobytes()"
        )));
    }
    Ok(Bytes::copy_from_slice(view.call_method0("tobytes")?.cast::<PyBytes>()?.as_bytes()))
}

fn is_bytes(view: &Bound<'_, PyMemoryView>) -> PyResult<bool> {
    Ok(matches!(view.getattr("format")?.extract::<String>()?.as_str(), "B" | "c" | "<B" | "<c")
        && view.getattr("ndim")?.extract::<usize>()? == 1
        && view.getattr("contiguous")?.is_truthy()?)
}

fn not_data(object: &Bound<'_, PyAny>, what: &str) -> pyo3::PyErr {
    let found = object.get_type().name().map_or_else(|_| "an unknown type".to_owned(), |name| name.to_string());
    let advice = match PyMemoryView::from(object) {
        Ok(_) => "pass str(x) for its text, or memoryview(x).tobytes() for its raw memory",
        Err(_) => "convert it to str or bytes, or for values give the bucket a codec such as quorate.codecs.json",
    };
    PyTypeError::new_err(format!("{what}: expected str or a bytes-like object, not {found}; {advice}"))
}

/// Converts the options of a read or write.
pub(crate) fn options(
    level: Optional<'_, '_>,
    r: Optional<'_, '_>,
    w: Optional<'_, '_>,
    n: Optional<'_, '_>,
    timeout: Optional<'_, '_>,
) -> PyResult<CallOptions> {
    let level = level.map(level_by_name).transpose()?.unwrap_or_default();
    let counts = [replicas(r, "r")?, replicas(w, "w")?, replicas(n, "n")?];
    Ok(CallOptions::new(level, counts, duration(timeout, "timeout")?))
}

/// Parses the name of a consistency level.
pub(crate) fn level_by_name(level: &Bound<'_, PyAny>) -> PyResult<Consistency> {
    const NAMES: &str = "'one', 'available', 'quorum', 'atomic', 'each_quorum' or 'all'";
    let Ok(name) = level.cast::<PyString>() else {
        return Err(PyTypeError::new_err(format!("level: expected {NAMES}")));
    };
    let level = match name.to_str()? {
        "one" => Level::One,
        "available" => Level::Available,
        "quorum" => Level::Quorum,
        "atomic" => return Ok(Consistency::ATOMIC),
        "each_quorum" => return Ok(Consistency::EACH_QUORUM),
        "all" => Level::All,
        other => return Err(error::invalid(level.py(), &format!("level: expected {NAMES}, not '{other}'"))),
    };
    Ok(Consistency { level: Some(level), ..Consistency::default() })
}

/// Sets a bucket's default consistency level.
pub(crate) fn at_level(bucket: Bucket, level: Consistency) -> Bucket {
    match level {
        Consistency::ATOMIC => bucket.atomic(),
        Consistency::EACH_QUORUM => bucket.each_quorum(),
        _ => level.level.into_iter().fold(bucket, Bucket::level),
    }
}

/// Sets a client's default consistency level.
pub(crate) fn client_at_level(builder: Builder, level: Consistency) -> Builder {
    match level {
        Consistency::ATOMIC => builder.atomic(),
        Consistency::EACH_QUORUM => builder.each_quorum(),
        _ => level.level.into_iter().fold(builder, Builder::level),
    }
}

pub(crate) fn conflict_rule(rule: &Bound<'_, PyAny>) -> PyResult<ConflictRule> {
    bridge::parse_conflict_rule(&text(rule, "conflict_rule")?).map_err(|cause| error::raised(rule.py(), &cause))
}

/// Converts a string.
pub(crate) fn text(text: &Bound<'_, PyAny>, what: &str) -> PyResult<String> {
    let Ok(text) = text.cast::<PyString>() else { return Err(PyTypeError::new_err(format!("{what}: expected str"))) };
    Ok(text.to_str()?.to_owned())
}

/// Converts an iterable of strings.
pub(crate) fn texts(texts: &Bound<'_, PyAny>, what: &str) -> PyResult<Vec<String>> {
    texts.try_iter()?.map(|item| text(&item?, what)).collect()
}

/// Converts a replica count. 0 means the consistency level's count.
pub(crate) fn replicas(count: Optional<'_, '_>, what: &str) -> PyResult<u8> {
    let Some(count) = count else { return Ok(0) };
    let wide = integer(count, what)?;
    u8::try_from(wide)
        .ok()
        .filter(|count| *count <= Consistency::COUNT_MAX)
        .ok_or_else(|| error::invalid(count.py(), &format!("{what}: {wide} is not a valid number of replicas")))
}

/// Converts an `(index, total)` pair into a segment. The default is the whole key space.
pub(crate) fn segment(pair: Optional<'_, '_>) -> PyResult<Segment> {
    let Some(pair) = pair else { return Ok(Segment::WHOLE) };
    let [index, total]: [i64; 2] =
        pair.extract().map_err(|_| PyTypeError::new_err("segment: expected (index, total), such as (0, 4)"))?;
    let segment = || Segment::new(index.try_into().ok()?, total.try_into().ok()?).ok();
    segment().ok_or_else(|| error::invalid(pair.py(), "segment: the index must be from 0 to total - 1"))
}

/// Converts a non-negative integer.
pub(crate) fn size(count: &Bound<'_, PyAny>, what: &str) -> PyResult<usize> {
    let wide = integer(count, what)?;
    usize::try_from(wide).map_err(|_| error::invalid(count.py(), &format!("{what}: {wide} is negative")))
}

/// Converts a number of seconds or a `timedelta`.
pub(crate) fn duration(seconds: Optional<'_, '_>, what: &str) -> PyResult<Option<Duration>> {
    static TIMEDELTA: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    let Some(seconds) = seconds else { return Ok(None) };
    let number = if seconds.is_instance(TIMEDELTA.import(seconds.py(), "datetime", "timedelta")?)? {
        seconds.call_method0("total_seconds")?.extract::<f64>()
    } else {
        seconds.extract::<f64>()
    };
    let Some(number) = number.ok().filter(|_| !seconds.is_instance_of::<PyBool>()) else {
        return Err(PyTypeError::new_err(format!("{what}: expected a number of seconds or a timedelta")));
    };
    let valid = Duration::try_from_secs_f64(number);
    valid
        .map(Some)
        .map_err(|_| error::invalid(seconds.py(), &format!("{what}: {number} is not a valid number of seconds")))
}

/// Converts a timezone-aware `datetime`. A naive one could mean local time or UTC.
pub(crate) fn time(time: &Bound<'_, PyAny>, what: &str) -> PyResult<SystemTime> {
    static DATETIME: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    if !time.is_instance(DATETIME.import(time.py(), "datetime", "datetime")?)? {
        return Err(PyTypeError::new_err(format!("{what}: expected a datetime")));
    }
    if time.call_method0("utcoffset")?.is_none() {
        let advice = "the datetime has no time zone; use datetime.now(UTC), or .astimezone() for a local time";
        return Err(error::invalid(time.py(), &format!("{what}: {advice}")));
    }
    let seconds: f64 = time.call_method0("timestamp")?.extract()?;
    Ok(SystemTime::UNIX_EPOCH + Duration::from_micros((seconds.max(0.0) * 1e6).round() as u64))
}

/// Converts an optional prefix or bound. The default is empty.
pub(crate) fn data_or_empty(object: Optional<'_, '_>, what: &str) -> PyResult<Bytes> {
    object.map_or_else(|| Ok(Bytes::new()), |object| data(object, what))
}

/// Converts an optional resume token. The default is empty.
pub(crate) fn text_or_empty(object: Optional<'_, '_>, what: &str) -> PyResult<String> {
    object.map_or_else(|| Ok(String::new()), |object| text(object, what))
}

/// Converts a context. Raw bytes are not accepted.
pub(crate) fn context(context: Optional<'_, '_>) -> PyResult<Option<quorate::Context>> {
    let Some(context) = context else { return Ok(None) };
    match context.cast::<Context>() {
        Ok(context) => Ok(Some(context.get().inner().clone())),
        Err(_) => Err(PyTypeError::new_err(
            "context: expected a quorate.Context; use Context.from_bytes or Context.parse to restore a saved one",
        )),
    }
}

/// Converts an iterable of keys. A single `str` or `bytes` is rejected, although it is iterable.
pub(crate) fn keys(keys: &Bound<'_, PyAny>) -> PyResult<Vec<Bytes>> {
    if keys.is_instance_of::<PyString>() || keys.is_instance_of::<PyBytes>() {
        return Err(PyTypeError::new_err("keys: expected an iterable of keys, not a single key"));
    }
    let mut packer = Packer::default();
    keys.try_iter()?.map(|key| packed_data(&key?, "key", &mut packer)).collect()
}

/// The entries for `put_many`: a mapping, or tuples of key, value and optionally a context.
pub(crate) fn put_entries(
    entries: &Bound<'_, PyAny>,
    ttl: Option<Duration>,
    format: &Format,
) -> PyResult<Vec<PutEntry>> {
    let mut packer = Packer::default();
    let mut put = |key: &Bound<'_, PyAny>, value: &Bound<'_, PyAny>, context: Optional<'_, '_>| {
        let key = packed_data(key, "key", &mut packer)?;
        let value = match format.codec {
            None => packed_data(value, "value", &mut packer)?,
            Some(_) => format.encode(value, "value")?,
        };
        Ok(PutEntry { key, value, context: self::context(context)?, ttl })
    };
    if let Ok(dict) = entries.cast_exact::<PyDict>() {
        // Unlike its items, a copy needs no tuple for each entry. A codec or another thread may change the original.
        return dict.copy()?.iter().map(|(key, value)| put(&key, &value, None)).collect();
    }
    let pairs = match entries.cast::<PyMapping>() {
        Ok(mapping) => mapping.items()?.into_any(),
        Err(_) => entries.clone(),
    };
    let each = pairs.try_iter()?.map(|entry| {
        let entry = entry?;
        let context = match entry.len().unwrap_or(0) {
            _ if entry.is_instance_of::<PyString>() || entry.is_instance_of::<PyBytes>() => return Err(wrong_entry()),
            2 => None,
            3 => Some(entry.get_item(2)?).filter(|context| !context.is_none()),
            _ => return Err(wrong_entry()),
        };
        put(&entry.get_item(0)?, &entry.get_item(1)?, context.as_ref())
    });
    each.collect()
}

/// The keys for `delete_many`.
pub(crate) fn delete_entries(keys: &Bound<'_, PyAny>) -> PyResult<Vec<DeleteEntry>> {
    Ok(self::keys(keys)?.into_iter().map(|key| DeleteEntry { key, context: None }).collect())
}

/// Converts seed addresses: a string, or an iterable of strings.
pub(crate) fn endpoints(endpoints: &Bound<'_, PyAny>) -> PyResult<String> {
    if let Ok(text) = endpoints.cast::<PyString>() {
        return Ok(text.to_str()?.to_owned());
    }
    let wrong_type = || {
        PyTypeError::new_err(
            "endpoints: expected a URL, or 'host:port' addresses as a comma-separated string or an iterable",
        )
    };
    let mut all = Vec::new();
    for endpoint in endpoints.try_iter().map_err(|_| wrong_type())? {
        let endpoint = endpoint?;
        all.push(endpoint.cast::<PyString>().map_err(|_| wrong_type())?.to_str()?.to_owned());
    }
    Ok(all.join(","))
}

/// Converts an integer.
pub(crate) fn integer(number: &Bound<'_, PyAny>, what: &str) -> PyResult<i64> {
    if number.is_instance_of::<PyBool>() {
        return Err(PyTypeError::new_err(format!("{what}: expected an integer, not bool; pass int(x) to count it")));
    }
    number.extract::<i64>().map_err(|cause| match cause.is_instance_of::<PyTypeError>(number.py()) {
        true => PyTypeError::new_err(format!("{what}: expected an integer")),
        false => error::invalid(number.py(), &format!("{what}: out of range")),
    })
}

fn wrong_entry() -> pyo3::PyErr {
    PyTypeError::new_err("entries: expected a mapping, or (key, value) or (key, value, context) tuples")
}
