//! Tests that programs and scripts written against the first release (commit 42c0db0) still run unchanged. Each is a
//! separate file in `release/`, and uses the names of that release. Anything renamed since then keeps its old name as
//! an alias, so a failure here means that an alias is missing or has changed its meaning.

mod api;
mod program;
mod schema;

use std::{path::Path, process::Command};

use quorate_tests::{command::binary, languages, ports::free_addresses, repository};

/// Runs one of the programs, which must succeed and print "done".
#[track_caller]
fn run(command: &mut Command) {
    // Remove the test harness's variables, which a user would not have. The clients find the binary through one
    // variable.
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("QUORATE_")) {
        command.env_remove(name);
    }
    let output =
        command.env("QUORATE_BINARY", binary()).output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let (text, errors) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(
        output.status.success() && text.trim_end().ends_with("done"),
        "{command:?} ended with {}:\n{text}\n{errors}",
        output.status
    );
}

fn file(name: &str) -> std::path::PathBuf {
    repository::root().join("tests/compat/release").join(name)
}

#[test]
fn a_python_program_runs_unchanged() {
    let Some(python) = languages::python("the released Python program") else { return };
    run(Command::new(python).arg(file("program.py")));
}

#[test]
fn a_node_program_runs_unchanged() {
    let Some(package) = languages::node_package("the released Node program") else { return };
    // Node resolves packages relative to the importing module, so both go in one folder.
    let folder = tempfile::tempdir().expect("a temporary folder");
    languages::link_node_package(&package, folder.path());
    std::fs::copy(file("program.mjs"), folder.path().join("program.mjs")).expect("the folder can be written");
    run(Command::new("node").arg(folder.path().join("program.mjs")));
}

#[test]
fn a_script_of_every_command_runs_unchanged() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let (tools, work) = (folder.path().join("bin"), folder.path().join("work"));
    for made in [&tools, &work] {
        std::fs::create_dir(made).expect("the folder can be written");
    }
    std::os::unix::fs::symlink(absolute(&binary()), tools.join("quorate")).expect("a link can be made");
    let path = format!("{}:{}", tools.display(), std::env::var("PATH").unwrap_or_default());
    let mut command = Command::new("bash");
    command.arg(file("commands.sh")).current_dir(&work).env("PATH", path);
    for (number, address) in (1..).zip(free_addresses(4)) {
        command.env(format!("ADDRESS_{number}"), address.to_string());
    }
    run(&mut command);
}

fn absolute(path: &Path) -> std::path::PathBuf {
    std::path::absolute(path).expect("the working directory is there")
}
