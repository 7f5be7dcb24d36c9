//! Deliberate bugs in the rules that reject HTTP writes whose client has probably given up. Only this crate's tests
//! turn these failpoints on, to show that they detect each bug.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    /// The timeout starts when the node reads the request, however long that has waited.
    TimeoutIgnoresStall,
    /// `Quorate-Deadline` has no effect.
    DeadlineIgnored,
    /// A write that arrives before its deadline gets its whole timeout.
    DeadlineOnlyOnArrival,
    /// A client's disconnect cancels a write only after a stall of this node.
    HangUpNeedsStall,
    /// A client that half-closes its connection is assumed to have given up, even before its deadline.
    HalfCloseIsHangUp,
}

#[cfg(test)]
thread_local! {
    pub(crate) static CURRENT: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

impl Bug {
    #[cfg(test)]
    pub(crate) fn is_on(self) -> bool {
        CURRENT.get() == Some(self)
    }

    #[cfg(not(test))]
    pub(crate) fn is_on(self) -> bool {
        false
    }
}
