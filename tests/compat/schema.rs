//! The Cap'n Proto schema as the releases had it, item by item: `schema.txt` beside this file has for each struct, enum and interface
//! its id, and below it the ordinals with their types. Names may change, and items may be added; none may go or change its type, for a
//! client that was generated from the released schema would read something else.

use std::collections::{BTreeMap, BTreeSet};

use quorate_tests::repository;

/// The files of the schema.
const FILES: [&str; 5] = ["admin", "common", "kv", "node", "peer"];

#[test]
fn everything_of_the_released_schema_is_there_with_its_id_ordinal_and_type() {
    let today = items();
    let released = repository::read("tests/compat/schema.txt");
    let lines: Vec<&str> = released.lines().filter(|line| !line.starts_with('#')).collect();
    assert!(lines.len() > 500, "schema.txt has only {} items", lines.len());
    // The name at the end of a line is for people.
    let items = lines.iter().filter_map(|line| line.rsplit_once(' '));
    let missing: Vec<String> =
        items.filter(|(item, _)| !today.contains(*item)).map(|(item, name)| format!("{name}: {item}")).collect();
    assert!(missing.is_empty(), "the schema has not, or otherwise than released:\n{}", missing.join("\n"));
}

/// The items of today's schema, as lines without names.
fn items() -> BTreeSet<String> {
    let texts = FILES.map(|file| {
        let text = repository::read(format!("schema/{file}.capnp"));
        let lines = text.lines().map(|line| line.split('#').next().unwrap_or_default());
        (file, lines.collect::<Vec<_>>().join(" "))
    });
    let ids: BTreeMap<String, String> = texts.iter().flat_map(|(file, text)| declared(file, text)).collect();
    texts.iter().flat_map(|(file, text)| items_of(file, text, &ids)).collect()
}

/// The statements of a file: what stands before each `{`, `}` and `;`, with that character.
fn statements(text: &str) -> impl Iterator<Item = (String, char)> + '_ {
    text.split_inclusive(['{', '}', ';']).filter_map(|part| {
        let end = part.chars().last().filter(|end| "{};".contains(*end))?;
        Some((part[..part.len() - 1].split_whitespace().collect::<Vec<_>>().join(" "), end))
    })
}

/// The ids of the types that a file declares, by `file.Name`.
fn declared(file: &str, text: &str) -> Vec<(String, String)> {
    let types = statements(text).filter(|(_, end)| *end == '{');
    types
        .filter_map(|(head, _)| {
            let (name, id) = head.split_once(' ')?.1.split_once(" @0x")?;
            Some((format!("{file}.{name}"), id.to_owned()))
        })
        .collect()
}

fn items_of(file: &str, text: &str, ids: &BTreeMap<String, String>) -> Vec<String> {
    let (mut items, mut scopes) = (Vec::new(), Vec::<String>::new());
    for (statement, end) in statements(text) {
        match end {
            '{' => scopes.push(match statement.split_once(" @0x") {
                Some((declaration, id)) => format!("{} {id}", declaration.split(' ').next().unwrap_or_default()),
                // A union or a group in a struct, with or without a name.
                None => statement.rsplit([' ', ':']).next().unwrap_or_default().to_owned(),
            }),
            _ if !statement.is_empty() => {
                if let Some(constant) = statement.strip_prefix("const ") {
                    items.push(format!("const {file} {}", constant.split_once(' ').map_or("", |(_, rest)| rest)));
                } else if let Some((_, rest)) = statement.split_once(" @").filter(|_| !scopes.is_empty()) {
                    items.push(format!("{} @{}", scopes.join(" "), with_ids(file, rest, ids)));
                }
            }
            _ => {}
        }
        if end == '}' {
            scopes.pop();
        }
    }
    items
}

/// The ordinal and type of an item, with the ids of types in the place of their names, and without the names of parameters.
fn with_ids(file: &str, text: &str, ids: &BTreeMap<String, String>) -> String {
    let is_of_name = |character: char| character.is_alphanumeric() || character == '.';
    let mut written = String::new();
    for part in text.split_inclusive(|character| !is_of_name(character)) {
        let name = part.trim_end_matches(|character| !is_of_name(character));
        let rest = &part[name.len()..];
        // `Kv.Node` is of the file kv.capnp, `Node` of this one.
        let full =
            name.split_once('.').map_or(format!("{file}.{name}"), |(of, name)| format!("{}.{name}", of.to_lowercase()));
        match ids.get(&full) {
            Some(id) => written += id,
            None if written.ends_with('(') && rest == " " => {}
            None => written += name,
        }
        written += rest;
    }
    written.split_whitespace().collect()
}
