//! Rules for the Markdown files: the table of contents is complete, links to headings resolve, and the prose uses
//! standard terms. `tidy.rs` checks that linked files exist, and `tests/e2e/docs` checks the built site.

use std::{collections::BTreeSet, fs};

use quorate_tests::repository;

/// Paraphrases that the manual avoids, each with the term to use instead. They match whole words in any case.
const AVOIDED: &[(&str, &str)] = &[
    ("processor", "CPU"),
    ("processors", "CPUs"),
    ("slowest of a hundred", "p99"),
    ("part of a trace", "span"),
    ("the authority", "the CA"),
    ("an authority", "a CA"),
    ("cluster's authority", "cluster's CA"),
    ("bring over", "migrate"),
    ("brings over", "migrates"),
    ("brought over", "migrated"),
    ("end in order", "shut down gracefully"),
    ("ends in order", "shuts down gracefully"),
    ("a node in order", "a node gracefully"),
    ("mend", "fix"),
    ("mends", "fixes"),
    ("mended", "fixed"),
    ("writes that meet", "concurrent writes"),
    ("a little old", "stale, or bounded staleness"),
    ("under way", "in flight, or in progress"),
    ("forestalled", "preempted"),
    ("somebody", "the component or user that acts"),
    ("whoever", "the component or user that acts"),
    ("he", "they, or the user"),
    ("him", "them"),
    ("his", "their"),
    ("himself", "themselves"),
];

fn pages() -> Vec<String> {
    repository::files().into_iter().filter(|file| file.ends_with(".md")).collect()
}

/// The lines outside fenced code blocks.
fn prose(text: &str) -> Vec<&str> {
    let mut lines = Vec::new();
    let mut is_code = false;
    for line in text.lines() {
        if line.trim_start().starts_with("```") {
            is_code = !is_code;
        } else if !is_code {
            lines.push(line);
        }
    }
    lines
}

/// The targets of a page's links.
fn links(text: &str) -> Vec<&str> {
    let rests = prose(text).into_iter().flat_map(|line| line.split("](").skip(1));
    rests.filter_map(|rest| rest.split(')').next()).collect()
}

/// The anchors that GitHub and mdBook generate for a page's headings. A repeated heading gets a numeric suffix.
fn anchors(text: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for line in prose(text) {
        let Some(title) = line.strip_prefix('#').and_then(|rest| rest.trim_start_matches('#').strip_prefix(' ')) else {
            continue;
        };
        let mut slug = title.trim().to_lowercase().replace(' ', "-");
        slug.retain(|c| c.is_alphanumeric() || c == '-' || c == '_');
        let mut anchor = slug.clone();
        let mut repeats = 0;
        while !anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{slug}-{repeats}");
        }
    }
    anchors
}

/// The entries of `AVOIDED` that a page uses. Code, quotations and the `not` column of a table are exempt.
fn avoided_terms(text: &str) -> Vec<(&'static str, &'static str)> {
    let mut kept = String::new();
    let mut has_not_column = false;
    for line in prose(text) {
        has_not_column = line.starts_with('|') && (has_not_column || line.to_lowercase().ends_with("| not |"));
        let without_last_cell = line.trim_end_matches('|').rsplit_once('|').map_or(line, |(rest, _)| rest);
        kept.push_str(if has_not_column { without_last_cell } else { line });
        kept.push(' ');
    }
    let outside = |text: &str, mark: char| text.split(mark).step_by(2).collect::<Vec<_>>().join(" omitted ");
    let own = outside(&outside(&kept, '`'), '"').to_lowercase();
    let words: Vec<&str> =
        own.split(|c: char| !c.is_alphanumeric() && c != '\'').filter(|word| !word.is_empty()).collect();
    let spaced = format!(" {} ", words.join(" "));
    AVOIDED.iter().copied().filter(|(term, _)| spaced.contains(&format!(" {term} "))).collect()
}

#[test]
fn every_page_is_in_the_table_of_contents() {
    let text = repository::read("docs/SUMMARY.md");
    let listed = links(&text);
    for file in pages() {
        let Some(page) = file.strip_prefix("docs/") else { continue };
        assert!(page == "SUMMARY.md" || listed.contains(&page), "docs/SUMMARY.md does not list {page}");
    }
}

#[test]
fn links_to_headings_resolve() {
    let mut broken = Vec::new();
    for file in pages() {
        let text = repository::read(&file);
        for link in links(&text) {
            let Some((path, anchor)) = link.split_once('#') else { continue };
            let target = match path {
                "" => text.clone(),
                _ if path.ends_with(".md") && !path.contains("://") => {
                    // A missing file has no headings, so the link is reported below.
                    fs::read_to_string(repository::root().join(&file).with_file_name(path)).unwrap_or_default()
                }
                _ => continue,
            };
            if !anchors(&target).contains(anchor) {
                broken.push(format!("{file}: {link}"));
            }
        }
    }
    assert!(broken.is_empty(), "these links name no heading:\n{}", broken.join("\n"));
}

#[test]
fn pages_use_standard_terms() {
    let mut found = Vec::new();
    for file in pages() {
        for (term, replacement) in avoided_terms(&repository::read(&file)) {
            found.push(format!("{file}: instead of \"{term}\", write {replacement}"));
        }
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn status_warnings_and_their_page_need_no_knowledge_of_the_reaping_protocol() {
    for file in [
        "docs/guides/troubleshooting.md",
        "server/admin/operations/src/status/health.rs",
        "server/admin/operations/src/status/membership.rs",
        "server/admin/operations/src/status/warnings.rs",
        "server/node/daemon/src/rpc/status/warnings.rs",
    ] {
        for line in repository::read(file).lines().filter(|line| !line.trim_start().starts_with("//")) {
            assert!(!line.contains("custodian") && !line.contains("audit"), "{file}: {line}");
        }
    }
}

#[test]
fn anchors_are_derived_from_headings_outside_code() {
    let found = anchors("# C++\n## `one` and `all`\n```sh\n# comment\n```\n## C\n#hashtag\n");
    assert_eq!(found.into_iter().collect::<Vec<_>>(), ["c", "c-1", "one-and-all"]);
}

#[test]
fn terms_match_whole_words_across_lines_but_not_in_code() {
    assert_eq!(avoided_terms("Two calls are Under\nway."), [("under way", "in flight, or in progress")]);
    assert!(avoided_terms("The history recommends \"mend\" and `processor`.\n```\nhis\n```\n").is_empty());
    let table = "| write | not |\n|---|---|\n| CPU | processor |\n\n| a | b |\n|---|---|\n| fix | mend |\n";
    assert_eq!(avoided_terms(table), [("mend", "fix")]);
}
