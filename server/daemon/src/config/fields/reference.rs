//! Generates `docs/reference/configuration.md` from the table of settings. The test fails if the page is stale, and
//! rewrites it when `QUORATE_UPDATE=1` is set.

use std::{env, fs, path::Path};

use server::config::Config;
use toml::Value;

use super::{FIELDS, Field};
use crate::config::variables;

const PAGE: &str = "docs/reference/configuration.md";

/// The hand-written part of the page.
const INTRODUCTION: &str = include_str!("reference_introduction.txt");

/// The name of each type, by the start of its parser's error message.
const TYPES: [(&str, &str); 12] = [
    ("expected a quoted string", "string"),
    ("expected true or false", "boolean"),
    ("expected an integer", "integer"),
    ("expected a whole number of bytes", "size"),
    ("expected a whole number of milliseconds", "duration (milliseconds)"),
    ("expected a whole number of hours", "duration (hours)"),
    ("expected an IP address and port", "IP address and port"),
    ("expected \"text\" or \"json\"", "string"),
    ("expected a list of quoted addresses", "list of addresses"),
    ("expected a list of quoted host names", "list of host names"),
    ("expected a list of tables", "list of tables"),
    ("expected a table", "table"),
];

#[test]
fn the_configuration_reference_is_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(PAGE);
    let generated = page();
    if env::var_os("QUORATE_UPDATE").is_some() {
        fs::write(&path, &generated).expect("the page can be written");
    }
    let stored = fs::read_to_string(&path).unwrap_or_default();
    assert!(stored == generated, "{PAGE} is out of date: run this test with QUORATE_UPDATE=1");
}

fn page() -> String {
    let mut page = INTRODUCTION.to_owned();
    for fields in FIELDS.chunk_by(|left, right| section(left) == section(right)) {
        page.push_str(&match section(&fields[0]) {
            "" => "\n## Top-level settings\n".to_owned(),
            name => format!("\n## `[{name}]`\n"),
        });
        page.extend(fields.iter().map(entry));
    }
    page
}

/// The TOML section of a setting; empty at the top level.
fn section(field: &Field) -> &'static str {
    match field.key.rsplit_once('.') {
        Some((section, _)) => section,
        None if field.key == "buckets" => field.key,
        None => "",
    }
}

fn entry(field: &Field) -> String {
    let (mut description, mut example) = (String::new(), String::new());
    for line in field.help {
        match line.strip_prefix('#') {
            Some(code) => example.extend([code, "\n"]),
            None => description.extend([*line, "\n"]),
        }
    }
    if !example.is_empty() {
        example = format!("\n```toml\n[{}]\n{example}```\n", section(field));
    }
    // These are the built-in defaults, before a node adjusts them to its machine.
    let default = field.default.map_or_else(|| "unset".to_owned(), |print| format!("`{}`", print(&Config::default())));
    let (key, kind, variable) = (field.key, type_of(field), variables::of(field));
    format!(
        "\n### `{key}`\n\n{description}\n* Type: {kind}\n* Default: {default}\n* Environment variable: `{variable}`\n\
         {example}"
    )
}

/// Asks the setting's parser what it expects, so that the page cannot disagree with it.
fn type_of(field: &Field) -> &'static str {
    let errors = (field.read)(&mut Config::default(), &Value::Float(0.5)).expect_err("no setting is a float");
    let known = TYPES.iter().find(|(error, _)| errors[0].starts_with(error));
    known.unwrap_or_else(|| panic!("{}: add the type for {errors:?} to TYPES", field.key)).1
}
