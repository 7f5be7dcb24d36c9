//! Detects a file's record format (its "layout") from its first bytes: one JSON object per line, objects in an array or
//! across several lines, one object whose field names are the keys, or a table such as CSV. Any other file gets a
//! single error, however many lines it has.

use serde::de::IgnoredAny;

use crate::{
    GROUP_ADVICE, Options, Refusal, decode, dynamodb,
    elements::Container,
    exports,
    json::{Outline, after_sign},
    record::{self, RECORD_FIELDS, Record},
    table::{self, Header},
};

/// An object that does not end within the examined bytes is treated as a map of keys to values if it has this many
/// fields. No store's records have that many.
const FIELDS_OF_A_MAP: usize = 64;

/// Number of lines searched for a record if the first line is not a record.
const LINES_TRIED: usize = 100;

/// The beginnings of a redis-cli script and of an append-only file.
const REDIS_COMMANDS: [&str; 7] = ["SELECT ", "SET ", "HSET ", "HMSET ", "RPUSH ", "*2\r\n$", "*3\r\n$"];

/// Prefixes of comment lines.
const COMMENT_MARKS: [&[u8]; 4] = [b"#", b"//", b"--", b";"];

#[derive(Clone, Debug)]
pub(crate) enum Layout {
    Lines,
    /// Objects or fields that are not separated by lines.
    Elements(Container),
    Table(Header),
}

impl Layout {
    /// Returns the layout of an input that begins with `text`, and the part of the text in which it applies.
    pub(crate) fn of<'a>(mut text: &'a [u8], options: &Options) -> Result<(Self, &'a [u8]), Refusal> {
        // Tools that convert a text with a byte order mark often add another one.
        while let Some(rest) = text.strip_prefix("\u{feff}".as_bytes()) {
            text = rest;
        }
        if text.trim_ascii().is_empty() {
            return Ok((Self::Lines, text));
        }
        let mut body = text;
        while let Some(rest) = after_comment(body) {
            body = rest;
        }
        let layout = match body.trim_ascii_start() {
            json @ [b'{', ..] => object(json, options)?,
            json @ [b'[', rest @ ..] if matches!(rest.trim_ascii_start(), [b'{' | b']', ..]) => {
                check_list(json, options)?;
                Self::Elements(Container::Array)
            }
            _ => {
                // A header such as `#id,name` looks like a comment.
                for start in [text, body] {
                    if let Some(header) = Header::find(start, options)? {
                        return Ok((Self::Table(header), start));
                    }
                }
                // Other lines above lines of JSON are refused one by one.
                if !has_record_line(body, options) || decode::is_binary(body) {
                    return Err(unknown(if body.trim_ascii().is_empty() { text } else { body }, options));
                }
                Self::Lines
            }
        };
        Ok((layout, body))
    }

    /// Its name, unless it is the usual layout.
    pub(crate) fn name(&self) -> Option<String> {
        match self {
            Self::Lines => None,
            Self::Elements(Container::Sequence) => Some("multi-line objects".into()),
            Self::Elements(Container::Array | Container::Field(_)) => Some("an array of objects".into()),
            Self::Elements(Container::Object) => Some("one object whose field names are the keys".into()),
            Self::Table(header) => Some(header.name()),
        }
    }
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

/// The layout of a text that begins with an object.
fn object(text: &[u8], options: &Options) -> Result<Layout, Refusal> {
    let outline = Outline::of(text);
    let is_alone = outline.after.is_none_or(|after| after.trim_ascii().is_empty());
    // A record, such as an order, can have lists of its own.
    let is_page = !is_record(&outline, options) || outline.has("ScannedCount");
    // `etcdctl` and the AWS command line write the records into a field, which may be empty.
    let is_list = |(name, value): &&(String, &[u8])| match name == "Items" || name == "kvs" && outline.has("header") {
        true => value.starts_with(b"["),
        false => is_alone && holds_records(value, options),
    };
    if let Some((name, list)) = outline.fields.iter().find(is_list).filter(|_| is_page) {
        check_list(list, options)?;
        return Ok(Layout::Elements(Container::Field(name.clone())));
    }
    check_item(&outline, options)?;
    // A first line that is no record spoils no other. The inner lines of a well-formed object are no records.
    let first_line = only_on_its_line(text, &outline);
    if (first_line.is_some() || outline.after.is_none()) && has_record_line(text, &Options::default()) {
        return check_lines(first_line.unwrap_or_default(), text, options).map(|()| Layout::Lines);
    }
    if options.key_field.is_some() || is_record(&outline, options) {
        return match first_line {
            Some(first) => check_lines(first, text, options).map(|()| Layout::Lines),
            None => Ok(Layout::Elements(Container::Sequence)),
        };
    }
    let first_value = Outline::of(outline.fields.first().map_or(&[], |(_, value)| value));
    if outline.has("header") && first_value.has("revision") {
        return Err(Refusal::new("the input is an etcd response without any keys"));
    }
    if exports::is_typed_value_of_redis(&first_value) {
        return Err(Refusal::with(
            "the input is a Redis export (redis-dump-load) with type information around the values",
            "jq -c 'to_entries[] | {key, value: .value.value}' FILE | quorate kv load -",
        ));
    }
    if is_alone && (outline.after.is_some() || outline.fields.len() > FIELDS_OF_A_MAP) {
        return Ok(Layout::Elements(Container::Object));
    }
    match serde_json::from_slice::<IgnoredAny>(text) {
        Err(error) if is_alone && !outline.fields.is_empty() => {
            Err(Refusal::new(format!("the first object is truncated, malformed or too large: {error}")))
        }
        _ => Err(unknown_fields(&outline)),
    }
}

/// The first line, if it is one object, well-formed or not. A long one may be cut off.
fn only_on_its_line<'a>(text: &'a [u8], outline: &Outline<'_>) -> Option<&'a [u8]> {
    let line = lines(text).next()?;
    let is_one = match outline.after {
        Some(after) => text.len() - after.len() == line.len(),
        None => line.ends_with(b"}") || !text.contains(&b'\n'),
    };
    is_one.then_some(line)
}

/// The first lines, without the commas that lines copied from an array have.
fn lines(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    let lines = text.split(|byte| *byte == b'\n').take(LINES_TRIED).map(<[u8]>::trim_ascii);
    lines.map(|line| line.strip_suffix(b",").unwrap_or(line).trim_ascii())
}

/// Whether one of the first lines has a complete record.
pub(crate) fn has_record_line(text: &[u8], options: &Options) -> bool {
    lines(text).any(|line| Record::read(line, options).is_ok())
}

/// Whether an object is a record, or an attempt at one, by the names of its fields.
fn is_record(outline: &Outline<'_>, options: &Options) -> bool {
    let is_record_field = |name: &str| RECORD_FIELDS.iter().any(|field| field.eq_ignore_ascii_case(name));
    match &options.key_field {
        Some(key) => outline.has(key),
        None => outline.fields.iter().any(|(name, _)| is_record_field(name)),
    }
}

/// Whether a value is a list of records, by its first element.
pub(crate) fn holds_records(value: &[u8], options: &Options) -> bool {
    let first = Outline::of(after_sign(value, b"[").unwrap_or_default());
    // DynamoDB's batches may begin with a key to delete.
    is_record(&first, options) || first.has("DeleteRequest") || dynamodb::attribute_names(&first).is_some()
}

/// Refuses a list whose first object needs an option.
fn check_list(list: &[u8], options: &Options) -> Result<(), Refusal> {
    let first = after_sign(list, b"[").unwrap_or_default();
    let outline = Outline::of(first);
    check_item(&outline, options)?;
    let is_unknown = first.starts_with(b"{") && options.key_field.is_none() && !holds_records(list, options);
    if is_unknown { Err(unknown_fields(&outline)) } else { Ok(()) }
}

/// An export of DynamoDB does not say which attribute of an item is its key.
fn check_item(outline: &Outline<'_>, options: &Options) -> Result<(), Refusal> {
    match dynamodb::attribute_names(outline) {
        Some(attributes) if options.key_field.is_none() => Err(Refusal::with(
            format!("the input is a DynamoDB export, which does not identify the key attribute: {attributes}"),
            "use --key-field PARTITION_KEY or, if the table has a sort key, --group-field PARTITION_KEY --key-field \
             SORT_KEY; name a TTL attribute with --expires-field",
        )),
        _ => Ok(()),
    }
}

/// If neither the first line nor the next ones are records, they all have the same problem, which is reported once.
fn check_lines(first: &[u8], text: &[u8], options: &Options) -> Result<(), Refusal> {
    let Err(reason) = Record::read(first, options) else { return Ok(()) };
    let outline = Outline::of(first);
    // An invalid record in another store's format does not mean that all of them are invalid.
    if outline.after.is_none() || has_record_line(text, options) || exports::is_read(first, options) {
        return Ok(());
    }
    if str::from_utf8(first).is_err() {
        // The reason already names the option to use.
        return Err(Refusal::new(reason));
    }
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

fn unknown_fields(outline: &Outline<'_>) -> Refusal {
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

/// The error for text that is neither JSON nor a table with a known header.
fn unknown(text: &[u8], options: &Options) -> Refusal {
    let start = text.trim_ascii_start();
    if decode::is_binary(text) {
        return Refusal::with(
            "the input is binary data in an unknown format, or text in UTF-32",
            "convert it to JSON lines or CSV in UTF-8",
        );
    }
    if str::from_utf8(&text[..text.len().min(4_096)]).is_err_and(|error| error.error_len().is_some()) {
        return Refusal::new(record::not_utf8(text));
    }
    if REDIS_COMMANDS.iter().any(|command| start.starts_with(command.as_bytes())) {
        return Refusal::with(
            "the input contains Redis commands",
            "replay it into an empty server with `redis-cli --pipe < FILE`, then run `quorate kv load redis://HOST:PORT`",
        );
    }
    if start.starts_with(b"[") {
        return Refusal::with(
            format!("the first line is `{}`, but records must be objects, not arrays", excerpt(text)),
            "convert them to objects: jq -c '{key: .[0], value: .[1]}' FILE | quorate kv load -",
        );
    }
    table::without_header(text, options).unwrap_or_else(|| {
        Refusal::with(
            format!("the input holds no records; its first line is `{}`", excerpt(text)),
            "use JSON lines such as {\"key\":\"ann\",\"value\":\"text\"}, or a table whose header has the columns key \
             and value",
        )
    })
}
