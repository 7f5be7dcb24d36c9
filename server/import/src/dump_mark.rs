//! Marks the first and the last record of a dump, so that a reader notices missing records.
//!
//! A mark is white space before the object's closing brace. A header or trailer line would break programs that expect
//! one object per key, and earlier releases, which load a dump after a rollback, would refuse it or an extra field.

/// Begins every mark. No formatter writes this before a brace.
const TAG: &str = "\t \t";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DumpMark {
    First,
    Last { records: u64 },
}

impl DumpMark {
    /// The white space: the tag, and in the last record the count in binary, with a space for 0 and a tab for 1.
    pub fn text(self) -> String {
        match self {
            Self::First => TAG.to_owned(),
            Self::Last { records } => format!("{TAG}{records:b}").replace('0', " ").replace('1', "\t"),
        }
    }

    pub(crate) fn of(object: &[u8]) -> Option<Self> {
        let body = object.trim_ascii_end().strip_suffix(b"}")?;
        let digits = body[body.trim_ascii_end().len()..].strip_prefix(TAG.as_bytes())?;
        if digits.is_empty() {
            return Some(Self::First);
        }
        let binary = str::from_utf8(digits).ok()?.replace(' ', "0").replace('\t', "1");
        Some(Self::Last { records: u64::from_str_radix(&binary, 2).ok()? })
    }
}
