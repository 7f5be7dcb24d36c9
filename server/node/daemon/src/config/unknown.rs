//! Builds the error for an unknown configuration key, which suggests the setting that was probably meant and its
//! section.

use super::settings::SETTINGS;

/// Aliases: the names that other servers use for these settings.
const ALIASES: [(&str, &str); 16] = [
    ("port", "listen"),
    ("host", "listen"),
    ("bind", "listen"),
    ("address", "listen"),
    ("dir", "data"),
    ("directory", "data"),
    ("path", "data"),
    ("data_dir", "data"),
    ("id", "name"),
    ("node", "name"),
    ("node_name", "name"),
    ("password", "cluster.secret"),
    ("nodes", "cluster.members"),
    ("peers", "join.through"),
    ("seeds", "join.through"),
    ("verbosity", "log.level"),
];

/// The setting that an unknown key probably means; the key has dots or underscores.
pub(super) fn suggest(key: &str) -> Option<&'static str> {
    let key = key.to_lowercase().replace('-', "_");
    let keys = || SETTINGS.iter().map(|setting| setting.key.as_str());
    let same = |known: &str| known.replace('.', "_") == key.replace('.', "_");
    if let Some(known) = keys().find(|known| same(known)) {
        return Some(known);
    }
    // The key may be in the wrong section, or in none.
    let name = last(&key);
    let same_name = keys().filter(|known| last(known) == name || known.replace('.', "_").ends_with(&format!("_{key}")));
    // If several sections have the name, the top-level one is the most common.
    if let Some(known) = same_name.min_by_key(|known| known.matches('.').count()) {
        return Some(known);
    }
    let alias = ALIASES.iter().find(|(theirs, _)| *theirs == name || *theirs == key).map(|(_, ours)| *ours);
    alias.or_else(|| nearest(&key, keys())).or_else(|| nearest(name, keys()))
}

/// The error for an unknown key: which setting was probably meant, and in which section it belongs.
pub(super) fn unknown_setting(key: &str) -> String {
    let inside: Vec<&str> =
        SETTINGS.iter().filter(|setting| setting.section == key).map(|setting| setting.name).collect();
    if let [first, ..] = inside.as_slice() {
        return format!(
            "{key}: this is a section; write [{key}], followed by {}, such as {first} = …",
            inside.join(", ")
        );
    }
    let Some(known) = suggest(key) else {
        return format!("{key}: no such key; `quorate config default` prints all of them");
    };
    let place = match (section(known), section(key)) {
        (there, here) if there == here => String::new(),
        ("", _) => " It belongs before the first [section]".to_owned(),
        (there, _) => format!(" `{}` belongs under [{there}]", last(known)),
    };
    format!("{key}: no such key; did you mean {known}?{place}")
}

/// The known name with the smallest edit distance, if that is small enough for a typo.
fn nearest<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let (distance, nearest) = known.map(|known| (strsim::levenshtein(name, known), known)).min()?;
    (distance <= (nearest.len() / 3).max(2)).then_some(nearest)
}

fn last(key: &str) -> &str {
    key.rsplit('.').next().unwrap_or(key)
}

fn section(key: &str) -> &str {
    key.rsplit_once('.').map_or("", |(section, _)| section)
}
