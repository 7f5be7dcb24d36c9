//! Tests the code examples in the documentation. Every Rust, Python and JavaScript block of the pages in
//! `pages::RUNNABLE` runs against a three-node cluster without other data. Its output must match the comments at the
//! ends of the lines that print. If a language is not installed, the test summary reports a skip.

use std::{
    collections::BTreeMap,
    fs,
    process::{Command, Output},
};

use futures_util::StreamExt;
use quorate::Level;
use quorate_snippets::{
    markdown::{self, Block},
    pages,
};
use quorate_tests::{
    cluster::{Cluster, Options},
    command::binary,
    languages, repository,
};

/// The languages that the pages show side by side.
const LANGUAGES: [&str; 3] = ["rust", "python", "js"];

#[test]
fn rust_in_the_documents_does_what_it_says() {
    run_all("rust", |block, endpoints| {
        let mut command = Command::new(binary().with_file_name("quorate-snippet"));
        command.arg(block.name()).env("QUORATE_ENDPOINTS", endpoints);
        // Compile-only blocks need no run: this test would not have built if they failed to compile.
        (!block.is_only_compiled).then_some(command)
    });
}

#[test]
fn python_in_the_documents_does_what_it_says() {
    let Some(python) = languages::python("Python in the documents") else { return };
    let folder = tempfile::tempdir().expect("a temporary folder");
    run_all("python", |block, endpoints| {
        let file = folder.path().join("block.py");
        fs::write(&file, &block.code).expect("the folder can be written");
        let mut command = Command::new(&python);
        command.arg(repository::root().join("tests/repo/snippets/block.py")).arg(file).arg(block.line.to_string());
        command.arg(if block.is_only_compiled { "no-run" } else { "run" }).env("QUORATE_ENDPOINTS", endpoints);
        Some(command)
    });
}

#[test]
fn javascript_in_the_documents_does_what_it_says() {
    let Some(package) = languages::node_package("JavaScript in the documents") else { return };
    let folder = tempfile::tempdir().expect("a temporary folder");
    languages::link_node_package(&package, folder.path());
    run_all("js", |block, endpoints| {
        let file = folder.path().join("block.mjs");
        fs::write(&file, module(block, endpoints)).expect("the folder can be written");
        let mut command = Command::new("node");
        if block.is_only_compiled {
            command.arg("--check");
        }
        command.arg(file);
        Some(command)
    });
}

/// Converts a JavaScript block to a module, and predefines the client `db` unless the block creates its own.
fn module(block: &Block, endpoints: &str) -> String {
    let code = block.code.replace("127.0.0.1:7601", endpoints);
    if block.is_only_compiled || code.contains("const db =") || code.contains("let cluster") {
        return code;
    }
    format!("import {{ Client as $Client }} from 'quorate'\nconst db = await $Client.connect('{endpoints}')\n{code}")
}

/// Runs the blocks of a language, and reports all failures together.
fn run_all(language: &str, command: impl Fn(&Block, &str) -> Option<Command>) {
    let cluster = Cluster::start_with(&Options::default().set(&["buckets={strong={conflict_rule=\"strong\"}}"]));
    let mut complaints = Vec::new();
    let mut ran = 0;
    for block in all_blocks().into_iter().filter(|block| block.language == language) {
        let Some(mut command) = command(&block, &cluster.endpoints()) else { continue };
        empty(&cluster.endpoints());
        // Blocks that start a cluster of their own must find the same binary.
        let output =
            command.env("QUORATE_BINARY", binary()).output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
        ran += 1;
        if let Some(complaint) = complaint(&block, &output) {
            complaints.push(complaint);
        }
    }
    assert!(ran > 5, "only {ran} blocks of {language} ran, so the pages were read wrongly");
    assert!(
        complaints.is_empty(),
        "{} of {ran} blocks of {language}:\n\n{}",
        complaints.len(),
        complaints.join("\n\n")
    );
}

/// What is wrong with the end of a block: its exit code, or expected output that is missing or out of order.
fn complaint(block: &Block, output: &Output) -> Option<String> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let (printed, errors) = (text(&output.stdout), text(&output.stderr));
    if !output.status.success() {
        return Some(format!("{} ended with {}:\n{printed}{errors}", block.name(), output.status));
    }
    let mut lines = printed.lines();
    for promised in block.promised() {
        if !block.is_only_compiled && !lines.any(|line| line.trim() == promised) {
            return Some(format!("{} does not print {promised:?} in its turn, but:\n{printed}{errors}", block.name()));
        }
    }
    None
}

/// Removes the data of earlier blocks.
fn empty(endpoints: &str) {
    runtime().block_on(async {
        let db = quorate::Client::connect(endpoints).await.expect("the cluster serves");
        let mut keys: BTreeMap<String, Vec<_>> = BTreeMap::new();
        let mut scan = db.scan_all().level(Level::Quorum);
        while let Some(scanned) = scan.next().await {
            let scanned = scanned.expect("the cluster can be scanned");
            keys.entry(scanned.bucket).or_default().push(scanned.key);
        }
        for (bucket, keys) in keys {
            for result in db.bucket(&bucket).delete_many(keys).level(Level::Quorum).return_errors().await {
                result.expect("the key can be deleted");
            }
        }
        db.close().await;
    });
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime can be made")
}

/// The first section on the page of each client.
const FIRST_STEPS: &str = "First steps";

const COOKBOOK: &str = "docs/guides/cookbook.md";

/// From this heading on, the cookbook shows only Python and Node.
const SEVERAL_KEYS: &str = "## Recipes for several keys";

#[test]
fn sections_show_the_same_in_every_language() {
    let cookbook = repository::read(COOKBOOK);
    let several_keys = cookbook.lines().position(|line| line == SEVERAL_KEYS).expect("the cookbook has the heading");
    let mut sections: BTreeMap<(String, String), BTreeMap<String, Vec<String>>> = BTreeMap::new();
    for block in all_blocks().into_iter().filter(|block| LANGUAGES.contains(&block.language.as_str())) {
        // The cookbook has all languages in each section; the clients' pages have one language each and the same first
        // section.
        let page = match block.page.as_str() {
            COOKBOOK if block.line < several_keys => block.page.clone(),
            page if page.starts_with("sdk-") && block.section == FIRST_STEPS => "the clients' pages".to_owned(),
            _ => continue,
        };
        let promised = block.promised().into_iter().map(plain);
        let section = sections.entry((page, block.section.clone())).or_default();
        section.entry(block.language.clone()).or_default().extend(promised);
    }
    assert!(sections.len() > 5, "cookbook and clients' pages show code in {} sections only", sections.len());
    for ((page, section), languages) in sections {
        let rust = languages.get("rust").unwrap_or_else(|| panic!("{page}, {section}: nothing in Rust"));
        assert!(!rust.is_empty(), "{page}, {section}: the code prints nothing, so nothing is compared");
        for language in LANGUAGES {
            assert_eq!(
                languages.get(language),
                Some(rust),
                "{page}, {section}: {language} prints something else than Rust"
            );
        }
    }
}

/// The output without the notation of a language: `b'milk'`, `[ 'milk' ]` and `["milk"]` are the same.
fn plain(printed: &str) -> String {
    let lower = printed.replace("b'", "'").replace("b\"", "\"").to_lowercase();
    lower.chars().filter(|c| !c.is_whitespace() && !matches!(c, '\'' | '"' | '[' | ']' | '(' | ')')).collect()
}

#[test]
fn worked_examples_are_parts_of_files_that_are_tested() {
    let page = "docs/guides/other-languages.md";
    let mut compared = 0;
    for block in markdown::blocks(page, &repository::read(page)) {
        if !["python", "go"].contains(&block.language.as_str()) {
            continue;
        }
        let source = block
            .source
            .clone()
            .unwrap_or_else(|| panic!("{}: the line above says no `<!-- from FILE -->`", block.name()));
        let whole = dedented(&repository::read(&source));
        let part = dedented(&block.code);
        assert!(
            whole.windows(part.len()).any(|window| window == part),
            "{} is no part of {source} any more: show it as it is there",
            block.name()
        );
        compared += 1;
    }
    assert!(compared > 5, "{page} shows only {compared} parts of files");
}

/// Lines without their indentation, which differs where only a part of a function is shown.
fn dedented(text: &str) -> Vec<String> {
    text.lines().map(|line| line.trim().to_owned()).collect()
}

fn all_blocks() -> Vec<Block> {
    pages::RUNNABLE.iter().flat_map(|page| markdown::blocks(page, &repository::read(page))).collect()
}
