//! Marks the records of a dump, so that a reader notices missing records.
//!
//! A mark is white space before the object's closing brace. A header or trailer line would break programs that expect
//! one object per key, and earlier releases, which load a dump after a rollback, would refuse it or an extra field.

/// Begins the first and the last mark. No formatter writes this before a brace.
const TAG: &str = "\t \t";

/// The mark of the records between the first and the last. It tells them from those of other inputs.
const INNER: &str = " \t";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DumpMark {
    First,
    Inner,
    Last { records: u64 },
}

impl DumpMark {
    /// The white space: the tag, and in the last record the count in binary, with a space for 0 and a tab for 1.
    pub fn text(self) -> String {
        match self {
            Self::First => TAG.to_owned(),
            Self::Inner => INNER.to_owned(),
            Self::Last { records } => format!("{TAG}{records:b}").replace('0', " ").replace('1', "\t"),
        }
    }

    pub(crate) fn of(object: &[u8]) -> Option<Self> {
        let body = object.trim_ascii_end().strip_suffix(b"}")?;
        let space = &body[body.trim_ascii_end().len()..];
        if space == INNER.as_bytes() {
            return Some(Self::Inner);
        }
        let digits = space.strip_prefix(TAG.as_bytes())?;
        if digits.is_empty() {
            return Some(Self::First);
        }
        let binary = str::from_utf8(digits).ok()?.replace(' ', "0").replace('\t', "1");
        Some(Self::Last { records: u64::from_str_radix(&binary, 2).ok()? })
    }
}
