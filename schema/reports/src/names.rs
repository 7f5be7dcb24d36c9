//! Names of nodes in a sentence.

/// Most names that are spelled out.
const NAMED_MAX: usize = 5;

/// "n1", "n1 and n2", "n1, n2, n3, n4, n5 and 7 others".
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
