//! Detects a file's record format (its "layout") from its first bytes: one JSON object per line, objects in an array or
//! across several lines, one object whose field names are the keys, or a table such as CSV. Any other file gets a
//! single error, however many lines it has.

use crate::{
    GROUP_ADVICE, Options, Position, Refusal, decode,
    elements::Container,
    exports,
    json::Outline,
    record::{self, RECORD_FIELDS, Record},
    table::{self, Columns},
};

/// An object that does not end within the examined bytes is treated as a map of keys to values if it has this many
/// fields. No store's records have that many.
const FIELDS_OF_A_MAP: usize = 64;

/// Number of lines searched for a record if the first line is not a record.
const LINES_TRIED: usize = 100;

/// Commands that identify a file as a redis-cli script.
const REDIS_COMMANDS: [&[u8]; 5] = [b"SELECT ", b"SET ", b"HSET ", b"HMSET ", b"RPUSH "];

/// Prefixes of comment lines.
const COMMENT_MARKS: [&[u8]; 4] = [b"#", b"//", b"--", b";"];

/// The position of a tar archive's signature.
const TAR: (usize, &[u8]) = (257, b"ustar");

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Layout {
    Lines,
    /// Objects or fields that are not separated by lines.
    Elements(Container),
    Table(Columns),
}

pub(crate) struct TextHead<'a> {
    pub(crate) text: &'a [u8],
    pub(crate) is_all: bool,
    /// True if no more text will be read for detection.
    pub(crate) is_enough: bool,
}

type Recognised = Result<Option<(Layout, Position)>, Refusal>;

/// Returns the layout and the earliest position of the first record; `None` if more text is needed.
pub(crate) fn of(seen: &TextHead<'_>, options: &Options) -> Recognised {
    match seen.text.iter().position(|byte| !byte.is_ascii_whitespace()) {
        None if seen.is_all || seen.is_enough => lines(),
        None => Ok(None),
        Some(at) => match seen.text[at] {
            b'{' => object(seen, at, options),
            b'[' => array(seen, at, options),
            _ => table::header(seen, options),
        },
    }
}

/// Detects the layout of a text that begins with neither a record nor a header. Comments are skipped; other lines above
/// lines of JSON are refused one by one. If no records follow, the result is `refusal`.
pub(crate) fn below_preamble(seen: &TextHead<'_>, options: &Options, refusal: Refusal) -> Recognised {
    if no_text(seen.text).is_some() {
        return Err(refusal);
    }
    let may_grow = !seen.is_all && !seen.is_enough;
    let mut rest = seen.text;
    while let Some(after) = after_comment(rest) {
        rest = after;
    }
    let comments = &seen.text[..seen.text.len() - rest.len()];
    if rest.trim_ascii().is_empty() {
        return if may_grow { Ok(None) } else { Err(refusal) };
    }
    if !comments.is_empty() {
        let found = of(&TextHead { text: rest, ..*seen }, options)?;
        return Ok(found.map(|(layout, Position { line, end_offset })| {
            (layout, Position { line: line + line_feeds(comments), end_offset: end_offset + comments.len() as u64 })
        }));
    }
    if has_record_line(rest, options) {
        return lines();
    }
    if may_grow && line_feeds(rest) < LINES_TRIED as u64 { Ok(None) } else { Err(refusal) }
}

/// The text after the comment with which it begins, if it does.
fn after_comment(text: &[u8]) -> Option<&[u8]> {
    let text = text.trim_ascii_start();
    let end = if let Some(body) = text.strip_prefix(b"/*") {
        body.windows(2).position(|pair| pair == b"*/").map(|at| at + "/**/".len())
    } else if COMMENT_MARKS.iter().any(|mark| text.starts_with(mark)) {
        text.iter().position(|byte| matches!(byte, b'\r' | b'\n'))
    } else {
        return None;
    };
    Some(&text[end.unwrap_or(text.len())..])
}

fn line_feeds(text: &[u8]) -> u64 {
    text.iter().filter(|byte| **byte == b'\n').count() as u64
}

impl Layout {
    /// Its name, unless it is the usual layout.
    pub(crate) fn name(&self) -> Option<String> {
        match self {
            Self::Lines => None,
            Self::Elements(Container::Sequence) => Some("multi-line objects".into()),
            Self::Elements(Container::Array | Container::Field) => Some("an array of objects".into()),
            Self::Elements(Container::Object) => Some("one object whose field names are the keys".into()),
            Self::Table(columns) => Some(columns.name()),
        }
    }
}

fn lines() -> Recognised {
    Ok(Some((Layout::Lines, Position::default())))
}

/// Elements of a container, the first of which begins after `at`.
fn elements(text: &[u8], at: usize, container: Container) -> Recognised {
    let line = 1 + line_feeds(&text[..at]);
    Ok(Some((Layout::Elements(container), Position { line, end_offset: at as u64 })))
}

fn object(seen: &TextHead<'_>, at: usize, options: &Options) -> Recognised {
    let text = &seen.text[at..];
    let outline = Outline::of(text);
    let is_open = outline.end.is_none() && !seen.is_all && !seen.is_enough;
    let is_alone = outline.end.is_none_or(|end| text[end..].trim_ascii().is_empty());
    // A record, such as an order, can have `Items` of its own.
    let is_first_record = !is_alone && is_own(&outline, options) && !outline.has("ScannedCount");
    // `etcdctl` and the AWS command line write the records into a field.
    let list = outline.fields.iter().find(|(name, _)| name == "kvs" && outline.has("header") || name == "Items");
    if let Some((_, value)) = list.filter(|(_, value)| text[*value] == b'[' && !is_first_record) {
        return match first_object(text, *value + 1) {
            First::Object(first) => {
                check_item(&text[first..], options)?;
                elements(seen.text, at + value + 1, Container::Field)
            }
            First::Unseen if is_open => Ok(None),
            First::Unseen | First::Other => elements(seen.text, at + value + 1, Container::Field),
        };
    }
    let lists = if is_own(&outline, options) { Vec::new() } else { lists(text, &outline, options) };
    if let Some((_, value)) = lists.first().filter(|_| is_alone) {
        // Another list may follow, or another object.
        if !seen.is_all && !seen.is_enough {
            return Ok(None);
        }
        if lists.len() > 1 {
            let names: Vec<&str> = lists.iter().take(6).map(|(name, _)| name.as_str()).collect();
            return Err(Refusal::with(
                format!("the input has {} lists of records: {}", lists.len(), names.join(", ")),
                format!("load each list separately: jq -c '.[\"{}\"][]' FILE | quorate kv load -", names[0]),
            ));
        }
        if let First::Object(first) = first_object(text, *value + 1) {
            check_item(&text[first..], options)?;
        }
        return elements(seen.text, at + value + 1, Container::Field);
    }
    if is_record(&outline, options) || exports::item_attributes(text, &outline).is_some() {
        if outline.end.is_some() {
            check_item(text, options)?;
        }
        let follows =
            outline.end.and_then(|end| text[end..].iter().find(|byte| !matches!(byte, b' ' | b'\t' | b'\r' | b',')));
        return match (outline.end, follows) {
            (Some(end), Some(b'\n')) if !outline.has_lines => lines_like(&text[..end], seen, text, options),
            (Some(end), None) if !outline.has_lines && (seen.is_all || seen.is_enough) => {
                lines_like(&text[..end], seen, text, options)
            }
            (Some(_), None) if !outline.has_lines => Ok(None),
            (Some(_), _) if !has_plain_record_line(text) => elements(seen.text, at, Container::Sequence),
            (None, _) if is_open => Ok(None),
            (None, _) if outline.has_lines && !has_plain_record_line(text) => {
                elements(seen.text, at, Container::Sequence)
            }
            _ => lines(),
        };
    }
    if has_plain_record_line(text) {
        return lines();
    }
    let is_header_of_etcd = |name: &str, value: usize| name == "header" && Outline::of(&text[value..]).has("revision");
    if outline.end.is_some() && outline.fields.first().is_some_and(|(name, value)| is_header_of_etcd(name, *value)) {
        return Err(Refusal::new("the input is an etcd response without any keys"));
    }
    if outline.fields.first().is_some_and(|(_, value)| exports::is_typed_value_of_redis(&text[*value..])) {
        return Err(Refusal::with(
            "the input is a Redis export (redis-dump-load) with type information around the values",
            "jq -c 'to_entries[] | {key, value: .value.value}' FILE | quorate kv load -",
        ));
    }
    let follows = outline.end.and_then(|end| text[end..].iter().find(|byte| !byte.is_ascii_whitespace()));
    let has_names = |end: usize| !outline.fields.is_empty() || text[1..end - 1].trim_ascii().is_empty();
    match (outline.end, follows) {
        (Some(_), Some(_)) => Err(unknown_fields(&outline)),
        (Some(end), None) if !has_names(end) => Err(unknown_fields(&outline)),
        (Some(_), None) if seen.is_all || seen.is_enough => elements(seen.text, at + 1, Container::Object),
        (None, _) if outline.fields.len() > FIELDS_OF_A_MAP => elements(seen.text, at + 1, Container::Object),
        (None, _) if seen.is_all => {
            Err(Refusal::new("the first object is truncated, or is missing a quote or bracket"))
        }
        (None, _) if seen.is_enough => Err(unknown_fields(&outline)),
        _ => Ok(None),
    }
}

fn array(seen: &TextHead<'_>, at: usize, options: &Options) -> Recognised {
    let first = match first_object(seen.text, at + 1) {
        First::Unseen if !seen.is_all && !seen.is_enough => return Ok(None),
        First::Unseen => return Err(Refusal::new("the input ends after its opening bracket")),
        First::Other if seen.text[at + 1..].trim_ascii_start().starts_with(b"]") => {
            return elements(seen.text, at + 1, Container::Array);
        }
        First::Other => {
            let refusal = Refusal::with(
                format!("the first line is `{}`, but records must be objects, not arrays", excerpt(seen.text)),
                "convert them to objects: jq -c '{key: .[0], value: .[1]}' FILE | quorate kv load -",
            );
            // It may be a line of a log, such as `[INFO] done`.
            return below_preamble(seen, options, refusal);
        }
        First::Object(first) => &seen.text[first..],
    };
    let outline = Outline::of(first);
    if outline.end.is_none() && !seen.is_all && !seen.is_enough && !is_record(&outline, options) {
        return Ok(None);
    }
    check_item(first, options)?;
    if is_record(&outline, options) || exports::item_attributes(first, &outline).is_some() {
        elements(seen.text, at + 1, Container::Array)
    } else {
        Err(unknown_fields(&outline))
    }
}

enum First {
    Object(usize),
    Other,
    Unseen,
}

/// Where the first element of an array begins, if it is an object.
fn first_object(text: &[u8], from: usize) -> First {
    match text[from..].iter().position(|byte| !byte.is_ascii_whitespace()) {
        None => First::Unseen,
        Some(at) if text[from + at] == b'{' => First::Object(from + at),
        Some(_) => First::Other,
    }
}

/// Whether an object is a record, or an attempt at one, by the names of its fields.
fn is_record(outline: &Outline, options: &Options) -> bool {
    let is_record_field = |name: &str| RECORD_FIELDS.iter().any(|field| field.eq_ignore_ascii_case(name));
    options.key_field.is_some()
        || outline.fields.iter().any(|(name, _)| is_record_field(name))
        || exports::is_export(outline)
}

/// Whether an object is a record itself, and does not only contain some.
fn is_own(outline: &Outline, options: &Options) -> bool {
    options.key_field.as_ref().map_or_else(|| is_record(outline, options), |key| outline.has(key))
}

/// The fields of an object that hold lists of records, each with the offset of its list.
fn lists<'a>(text: &[u8], outline: &'a Outline, options: &Options) -> Vec<&'a (String, usize)> {
    let holds_records = |value: usize| match first_object(text, value + 1) {
        First::Object(first) => text[value] == b'[' && is_listed(&text[first..], options),
        First::Other | First::Unseen => false,
    };
    outline.fields.iter().filter(|(_, value)| holds_records(*value)).collect()
}

/// Whether an object shows that the list which contains it is one of records.
pub(crate) fn is_listed(text: &[u8], options: &Options) -> bool {
    let outline = Outline::of(text);
    // DynamoDB's batches may begin with a key to delete.
    is_own(&outline, options) || outline.has("DeleteRequest") || exports::item_attributes(text, &outline).is_some()
}

/// An export of DynamoDB does not say which attribute of an item is its key.
fn check_item(text: &[u8], options: &Options) -> Result<(), Refusal> {
    match exports::item_attributes(text, &Outline::of(text)) {
        Some(attributes) if options.key_field.is_none() => Err(Refusal::with(
            format!("the input is a DynamoDB export, which does not identify the key attribute: {attributes}"),
            "use --key-field PARTITION_KEY or, if the table has a sort key, --group-field PARTITION_KEY --key-field \
             SORT_KEY; name a TTL attribute with --expires-field",
        )),
        _ => Ok(()),
    }
}

/// Whether one of the first lines has a complete record.
fn has_record_line(text: &[u8], options: &Options) -> bool {
    let mut lines = text.split(|byte| *byte == b'\n').take(LINES_TRIED);
    lines.any(|line| Record::read(line.trim_ascii(), options).is_ok())
}

/// Like `has_record_line`, but ignores the user's options, so that the inner lines of a multi-line record are not
/// mistaken for records. For the same reason, the common field names `counter`, `set` and `map` do not count.
fn has_plain_record_line(text: &[u8]) -> bool {
    let mut lines = text.split(|byte| *byte == b'\n').take(LINES_TRIED);
    lines.any(|line| Record::parse(line.trim_ascii()).is_ok_and(|record| !record.is_readable))
}

/// One object per line. If neither the first line nor the next ones are records, they all have the same problem, which
/// is reported once.
fn lines_like(first: &[u8], seen: &TextHead<'_>, text: &[u8], options: &Options) -> Recognised {
    let Err(reason) = Record::read(first, options) else { return lines() };
    // An invalid record in another store's format does not mean that all of them are invalid.
    if has_record_line(text, options) || exports::is_read(first, options) {
        return lines();
    }
    if !seen.is_all && !seen.is_enough && text.iter().filter(|byte| **byte == b'\n').count() < LINES_TRIED {
        return Ok(None);
    }
    if std::str::from_utf8(first).is_err() {
        // The reason already names the option to use.
        return Err(Refusal::new(reason));
    }
    let outline = Outline::of(first);
    let expiry = outline.fields.iter().map(|(name, _)| name).find(|name| record::is_time_to_live(name));
    let next = if let Some(name) = expiry.filter(|_| options.key_field.is_none() && outline.has("key")) {
        // Leaving it out is no advice: the values would never expire.
        format!(
            "if `{name}` is the remaining time in seconds: jq -c 'if .{name} then .expires_unix_ms = ((now + \
             .{name}) * 1000 | floor) else . end | del(.{name})' FILE | quorate kv load -"
        )
    } else if options.key_field.is_some() {
        format!("--key-field, --group-field and --value-field must name existing fields: {}", outline.names())
    } else if outline.has("key") && outline.has("value") {
        if outline.has("group_base64") {
            "remove the unknown field: jq -c 'del(.NAME)' FILE | quorate kv load -".into()
        } else if outline.has("group") {
            record::GROUPED_FIELD_ADVICE.into()
        } else {
            record::extra_field_advice(outline.has("bucket"))
        }
    } else {
        format!(
            "use --key-field NAME and --value-field NAME to choose from these fields: {}. {GROUP_ADVICE}",
            outline.names()
        )
    };
    Err(Refusal::with(format!("the lines are not records: {}", reason.trim_start_matches("not a record: ")), next))
}

fn unknown_fields(outline: &Outline) -> Refusal {
    if outline.fields.is_empty() {
        return Refusal::with(
            "the input is not JSON: the field names of its first object are not in double quotes",
            "write records as {\"key\":\"ann\",\"value\":\"text\"}, for example with Python's json.dumps",
        );
    }
    Refusal::with(
        format!("the objects have no field `key`, only {}", outline.names()),
        format!(
            "use --key-field NAME to choose the key; the whole object becomes the value unless you add --value-field. \
             {GROUP_ADVICE}. If the field names are the keys: jq '.[]' FILE | quorate kv load -"
        ),
    )
}

/// The first line that has text, for messages.
pub(crate) fn excerpt(text: &[u8]) -> String {
    let line = text.trim_ascii_start().split(|byte| *byte == b'\n').next().unwrap_or_default().trim_ascii();
    let line = String::from_utf8_lossy(&line[..line.len().min(200)]).into_owned();
    let short: String =
        line.chars().take(60).map(|character| if character.is_control() { '·' } else { character }).collect();
    if short.len() < line.len() { format!("{short}…") } else { short }
}

pub(crate) fn no_text(text: &[u8]) -> Option<Refusal> {
    let (at, mark) = TAR;
    if text.get(at..).is_some_and(|header| header.starts_with(mark)) {
        return Some(Refusal::with("the input is a tar archive", "tar -xOf FILE | quorate kv load -"));
    }
    // No encoding of text has these bytes.
    let has_controls = text.iter().take(512).any(|byte| *byte < b'\t');
    has_controls.then(|| Refusal::new("the input is binary data in an unknown format"))
}

/// The error for text that is neither JSON nor a table with a known header.
pub(crate) fn unknown(text: &[u8]) -> Refusal {
    if std::str::from_utf8(&text[..text.len().min(4_096)]).is_err_and(|error| error.error_len().is_some()) {
        return Refusal::new(record::not_utf8(text));
    }
    if REDIS_COMMANDS.iter().any(|command| text.trim_ascii_start().starts_with(command)) {
        return Refusal::with("the input contains Redis commands", decode::REPLAY_ADVICE);
    }
    Refusal::with(
        format!("the input holds no records; its first line is `{}`", excerpt(text)),
        "use JSON lines such as {\"key\":\"ann\",\"value\":\"text\"}, or a table whose header has the columns key \
         and value",
    )
}
