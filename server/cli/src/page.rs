//! Prints a page of a group or of an index's results.

use admin::kv::listed_as_json;
use serde_json::{Value, json};

use crate::{
    client::{Page, Scanned},
    encoding::{key_cell, value_cell},
    exit::{CommandError, Exit},
    output::{self, Output, Rows},
};

/// `group` is the group that was listed, if the items have sort keys.
pub(crate) fn print(page: &Page, group: Option<&str>, has_values: bool, format: Output) -> Result<Exit, CommandError> {
    if format == Output::Json {
        let items: Value = page.items.iter().map(|item| listed_as_json(group.map(str::as_bytes), item)).collect();
        output::print_json(&json!({ "items": items, "next": page.next }))?;
        return Ok(Exit::Done);
    }
    table(&page.items, has_values).print()?;
    if let Some(next) = &page.next {
        eprintln!("quorate: there may be more items; continue with --after {next}");
    }
    Ok(Exit::Done)
}

fn table(items: &[Scanned], has_values: bool) -> Rows {
    let mut rows = Rows::new(if has_values { "KEY | >BYTES | VALUE" } else { "KEY | >BYTES | >VALUES" });
    for item in items {
        let key = key_cell(item.name());
        let Some(found) = &item.found else {
            rows.push([key, output::grouped(item.value_bytes), item.siblings.to_string()]);
            continue;
        };
        for sibling in found.siblings() {
            rows.push([key.clone(), output::grouped(sibling.value_bytes), value_cell(&sibling.value)]);
        }
    }
    rows
}
