//! Finds what the columns of a table mean, from its header and the user's options, and converts rows to records.

use bytes::Bytes;

use crate::{
    Options, Record, Refusal, json,
    record::{self, Value},
};

/// The names of the columns in a table of records.
const KNOWN: [&str; 7] = ["bucket", "group", "key", "key_base64", "value", "value_base64", "expires_unix_ms"];

/// The names of the columns, and the indexes of those with a meaning.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Columns {
    pub(crate) names: Vec<String>,
    key: usize,
    /// `None` if the whole row is the value.
    value: Option<usize>,
    group: Option<usize>,
    bucket: Option<usize>,
    expires_ms: Option<usize>,
    expires_seconds: Option<usize>,
    /// True if the user has named the columns. Their names then imply no encoding.
    is_chosen: bool,
}

impl Columns {
    /// What columns with these names mean; `None` if they are no header.
    pub(crate) fn of(names: &[String], options: &Options) -> Result<Option<Self>, Refusal> {
        match &options.key_field {
            Some(key) => Self::chosen(names, key, options),
            None => Self::standard(names),
        }
    }

    fn standard(names: &[String]) -> Result<Option<Self>, Refusal> {
        let (keys, values) = (named(names, &["key", "key_base64"]), named(names, &["value", "value_base64"]));
        if keys.is_empty() || values.is_empty() {
            return Ok(None);
        }
        let group = only(names, &named(names, &["group"]))?;
        let bucket = only(names, &named(names, &["bucket"]))?;
        if let Some(unknown) = names.iter().find(|name| !name.is_empty() && !KNOWN.contains(&&*name.to_lowercase())) {
            let next = if record::is_time_to_live(unknown) {
                "rename it to expires_unix_ms and use milliseconds since 1970; otherwise the values would never expire"
                    .into()
            } else if group.is_some() {
                record::GROUPED_FIELD_ADVICE.into()
            } else {
                record::extra_field_advice(bucket.is_some())
            };
            let message = format!("the table has an unknown column `{unknown}` in addition to key and value");
            return Err(Refusal::with(message, next));
        }
        only(names, &keys)?;
        Ok(Some(Self {
            names: names.to_vec(),
            key: keys[0],
            value: only(names, &values)?,
            group,
            bucket,
            expires_ms: only(names, &named(names, &["expires_unix_ms"]))?,
            expires_seconds: None,
            is_chosen: false,
        }))
    }

    fn chosen(names: &[String], key: &str, options: &Options) -> Result<Option<Self>, Refusal> {
        let keys = matching(names, key);
        if keys.is_empty() || options.value_field.as_ref().is_some_and(|value| matching(names, value).is_empty()) {
            return Ok(None);
        }
        let column = |wanted: &Option<String>| {
            let Some(wanted) = wanted else { return Ok(None) };
            let missing = || Refusal::new(format!("the table has no column `{wanted}`, only `{}`", names.join("`, `")));
            only(names, &matching(names, wanted))?.ok_or_else(missing).map(Some)
        };
        let kept = |name| if options.are_of_records() { only(names, &named(names, &[name])) } else { Ok(None) };
        only(names, &keys)?;
        if options.value_field.is_none() {
            // Whoever parses the stored object would see only one of two fields with the same name.
            let mut order: Vec<usize> = (0..names.len()).filter(|at| !names[*at].is_empty()).collect();
            order.sort_by_key(|at| &names[*at]);
            order
                .chunk_by(|one, other| names[*one] == names[*other])
                .try_for_each(|same| only(names, same).map(drop))?;
        }
        Ok(Some(Self {
            names: names.to_vec(),
            key: keys[0],
            value: column(&options.value_field)?,
            group: column(&options.group_field)?,
            bucket: kept("bucket")?,
            expires_ms: kept("expires_unix_ms")?,
            expires_seconds: column(&options.expires_field)?,
            is_chosen: true,
        }))
    }

    pub(crate) fn record(&self, fields: &[&str]) -> Result<Record, String> {
        self.check_shape(fields)?;
        let field = |column: Option<usize>| column.map(|at| fields[at]).filter(|text| !text.is_empty());
        let decoded = |at: usize| {
            let is_base64 = !self.is_chosen && self.names[at].contains('_');
            is_base64.then(|| record::decode_text(&self.names[at], fields[at]))
        };
        let key = decoded(self.key).unwrap_or_else(|| unrounded(fields[self.key]))?;
        let bytes = match self.value {
            Some(at) => decoded(at).unwrap_or_else(|| Ok(fields[at].to_owned().into()))?,
            None => self.object(fields).into(),
        };
        let expires_unix_ms = match field(self.expires_seconds) {
            Some(time) if time.contains("E+") => {
                return Err(format!("the expiry time {time} was rounded by a spreadsheet"));
            }
            Some(time) => record::expiry_in_seconds(time)?,
            None => record::expiry(field(self.expires_ms).unwrap_or_default())?,
        };
        let record = Record::checked(field(self.bucket).map(Into::into), key, vec![Value { bytes, expires_unix_ms }])?;
        record.in_group(field(self.group).map(unrounded).transpose()?)
    }

    /// Spreadsheets add empty columns without a name, and pandas and R number the rows in the first.
    fn check_shape(&self, fields: &[&str]) -> Result<(), String> {
        let (has, names) = (fields.len(), self.names.len());
        let is_short = self.names.iter().skip(has).any(|name| !name.is_empty());
        if is_short || fields.iter().skip(names).any(|field| !field.is_empty()) {
            return Err(format!(
                "the row has {has} columns, not {names}; a field that contains a separator or a newline must be \
                 quoted, not escaped with a backslash"
            ));
        }
        let is_numbered = fields[0].bytes().all(|byte| byte.is_ascii_digit());
        let mut cells = self.names.iter().zip(fields).skip(usize::from(is_numbered));
        match cells.any(|(name, field)| name.is_empty() && !field.is_empty()) {
            true => Err("an unnamed column contains data".into()),
            false => Ok(()),
        }
    }

    /// A whole row as JSON.
    fn object(&self, fields: &[&str]) -> String {
        let cells = self.names.iter().zip(fields).filter(|(name, _)| !name.is_empty());
        let bytes: usize = cells.clone().map(|(name, text)| name.len() + text.len() + r#""":"","#.len()).sum();
        let mut object = String::with_capacity(bytes + 1);
        object.push('{');
        for (name, text) in cells {
            json::push_name(&mut object, name);
            json::push_quoted(&mut object, text);
        }
        object + "}"
    }
}

/// The name of a column, from its cell in the header. A line break that wraps the cell counts as a space.
pub(crate) fn name(cell: &str) -> String {
    let lines = cell.split(['\r', '\n']).map(str::trim).filter(|line| !line.is_empty());
    lines.collect::<Vec<_>>().join(" ")
}

/// The columns that have one of these names, in any case.
fn named(names: &[String], wanted: &[&str]) -> Vec<usize> {
    (0..names.len()).filter(|at| wanted.iter().any(|wanted| names[*at].eq_ignore_ascii_case(wanted))).collect()
}

/// The columns that an option names. Case matters only if it tells them apart.
fn matching(names: &[String], wanted: &str) -> Vec<usize> {
    let wanted = name(wanted);
    let mut columns = named(names, &[&wanted]);
    if names.contains(&wanted) {
        columns.retain(|at| names[*at] == wanted);
    }
    columns
}

/// The column that has a meaning, unless several compete for it.
fn only(names: &[String], columns: &[usize]) -> Result<Option<usize>, Refusal> {
    let [one, other, ..] = *columns else { return Ok(columns.first().copied()) };
    let described = |at: usize| format!("`{}` (column {})", names[at], at + 1);
    Err(Refusal::with(
        format!("the table has two columns for the same field: {} and {}", described(one), described(other)),
        "rename or remove one of them",
    ))
}

/// A key, unless a spreadsheet has rounded it: it shows long numbers as 1.23457E+11, and saves what it shows. Several keys
/// would become one.
fn unrounded(key: &str) -> Result<Bytes, String> {
    let is_rounded = key.split_once("E+").is_some_and(|(number, exponent)| {
        let are_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        let (whole, fraction) = number.split_once(['.', ',']).unwrap_or((number, "0"));
        whole.len() == 1 && are_digits(whole) && are_digits(fraction) && exponent.len() == 2 && are_digits(exponent)
    });
    match is_rounded {
        true => Err(format!(
            "the key {key} looks like a number rounded by a spreadsheet; format its column as text or as an integer, \
             and export the table again"
        )),
        false => Ok(Bytes::from(key.to_owned())),
    }
}
