//! The warnings of a node about peers that it does not reach. They are sent as text, and `quorate status` leaves out those about nodes that do
//! not answer it either: what writes them and what recognises them stand here together.

/// The warning about a peer that is down.
pub fn down(name: &str) -> String {
    format!("node {name} is down, as seen from here")
}

/// The warning about a peer that answers late or not at all, and may be up.
pub fn late(name: &str) -> String {
    format!("node {name} does not answer in time, as seen from here")
}

/// All warnings that say that a node does not reach the peer of this name.
pub fn about(name: &str) -> [String; 2] {
    [down(name), late(name)]
}

#[cfg(test)]
mod tests {
    use super::{about, down, late};

    #[test]
    fn what_is_written_is_recognised_for_its_node_alone() {
        let is_about = |warning: &str, name| about(name).iter().any(|known| known == warning);
        for warning in [down("n1"), late("n1")] {
            assert!(is_about(&warning, "n1") && !is_about(&warning, "n") && !is_about(&warning, "n11"), "{warning}");
        }
        assert!(!is_about("storage is (nearly) full", "n1"));
    }
}
