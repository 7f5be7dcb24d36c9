//! Extracts the commands that the operations guides show. The operator in the "month" scenario may use no others.

use std::collections::BTreeSet;

use quorate_tests::repository;

const PAGES: [&str; 4] = [
    "docs/guides/deploying.md",
    "docs/guides/ring-changes.md",
    "docs/guides/node-recovery.md",
    "docs/guides/troubleshooting.md",
];

#[derive(Debug)]
pub(super) struct Manual(Vec<Shown>);

/// A command as a guide shows it: `ring stage leave NAME`.
#[derive(Debug)]
struct Shown {
    /// The words that are typed literally.
    verb: Vec<String>,
    /// The number of words after them that the reader fills in.
    blanks: usize,
    /// The options that are shown with it, or mentioned next to it.
    options: BTreeSet<String>,
}

impl Manual {
    pub(super) fn read() -> Self {
        Self(PAGES.map(repository::read).join("\n").lines().flat_map(shown).collect())
    }

    /// True if a guide shows this command. Names, addresses and numbers may differ, but every option must be one that
    /// the guide shows with the command.
    pub(super) fn has(&self, typed: &str) -> bool {
        let words = leading(typed);
        let is_same = |shown: &&Shown| {
            words.len() == shown.verb.len() + shown.blanks
                && words.iter().zip(&shown.verb).all(|(one, other)| one == other)
        };
        let known: Vec<&Shown> = self.0.iter().filter(is_same).collect();
        let is_known = |option| known.iter().any(|shown| shown.options.contains(option));
        !known.is_empty() && options(typed).all(is_known)
    }
}

/// The commands in a line of a guide.
fn shown(line: &str) -> impl Iterator<Item = Shown> {
    let options: BTreeSet<String> = options(line).map(str::to_owned).collect();
    line.split("quorate ").skip(1).map(move |command| {
        let words = leading(command.split(['`', '#', '|']).next().unwrap_or_default());
        let verb: Vec<String> = words
            .iter()
            .take_while(|word| word.chars().all(|c| c.is_ascii_lowercase() || c == '-'))
            .map(|&word| word.into())
            .collect();
        Shown { blanks: words.len() - verb.len(), verb, options: options.clone() }
    })
}

/// The words before the first option.
fn leading(command: &str) -> Vec<&str> {
    command.split_whitespace().take_while(|word| !word.starts_with('-')).collect()
}

fn options(line: &str) -> impl Iterator<Item = &str> {
    line.split(|c: char| !c.is_ascii_alphanumeric() && c != '-').filter(|word| word.starts_with("--"))
}

#[cfg(test)]
mod tests {
    use super::Manual;

    #[test]
    fn a_command_is_in_the_manual_with_its_options_and_other_names() {
        let manual = Manual::read();
        for typed in
            ["ring stage leave n77", "status --summary --output json", "serve --name x --listen y --join z --zone a"]
        {
            assert!(manual.has(typed), "{typed}");
        }
        for typed in ["ring stage leave", "ring stage banish n2", "status --verbose", "ring plan --allow-data-loss"] {
            assert!(!manual.has(typed), "{typed}");
        }
    }
}
