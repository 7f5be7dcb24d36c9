//! Helpers for node names: formats lists of them for messages, and recognizes the suffixed name (such as `n1.2`) that a
//! node takes when it rejoins without its data.

/// Maximum number of names in a formatted list; longer lists are truncated.
const NAMED_MAX: usize = 5;

/// Formats names as a list: "n1", "n1 and n2", "n1, n2, n3, n4, n5 and 7 others".
pub fn list(names: &[String]) -> String {
    match names {
        [] => "no node".to_owned(),
        [name] => name.clone(),
        [names @ .., last] if names.len() < NAMED_MAX => format!("{} and {last}", names.join(", ")),
        _ => format!("{} and {} others", names[..NAMED_MAX].join(", "), names.len() - NAMED_MAX),
    }
}

/// The names as the subject of a verb: "n1 runs", "n1 and n2 run".
pub fn subject(names: &[String], singular: &str, plural: &str) -> String {
    format!("{} {}", list(names), if names.len() > 1 { plural } else { singular })
}

/// Whether `name` is `first` with a numeric suffix, which a node takes when it rejoins without its data.
pub fn is_later_name(name: &str, first: &str) -> bool {
    let number = name.strip_prefix(first).and_then(|rest| rest.strip_prefix('.'));
    number.is_some_and(|number| !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use super::list;

    #[test]
    fn many_names_are_counted() {
        let names: Vec<String> = (1..10).map(|number| format!("n{number}")).collect();
        assert_eq!(
            [list(&names[..1]), list(&names[..3]), list(&names)],
            ["n1", "n1, n2 and n3", "n1, n2, n3, n4, n5 and 4 others"]
        );
    }
}
