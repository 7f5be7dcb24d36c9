//! Suggests corrections for typos, by edit distance.

/// Returns the known name with the smallest edit distance from `name`, or `None` if none is close enough.
pub(super) fn nearest<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    known
        .map(|candidate| (strsim::levenshtein(&name.to_lowercase(), candidate), candidate))
        .min()
        .filter(|&(distance, candidate)| distance <= (candidate.len() / 3).max(2))
        .map(|(_, candidate)| candidate)
}

#[cfg(test)]
mod tests {
    use super::nearest;

    #[test]
    fn only_a_typo_gets_a_suggestion() {
        assert_eq!(nearest("lisen", ["listen", "name"].into_iter()), Some("listen"));
        assert_eq!(nearest("LISTEN", ["listen", "name"].into_iter()), Some("listen"));
        assert_eq!(nearest("elephants", ["listen", "name"].into_iter()), None);
    }
}
