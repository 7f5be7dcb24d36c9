//! A JSON document whose scalars keep their text. `serde_json::Value` would round long numbers.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

/// The nesting that is taken apart, which bounds the recursion. Anything deeper counts as one scalar.
const DEPTH_MAX: usize = 128;

pub(super) type Fields<'a> = BTreeMap<String, Tree<'a>>;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Tree<'a> {
    /// A number, string, boolean or null, as it is written.
    Scalar(&'a str),
    Array(Vec<Self>),
    Object(Fields<'a>),
}

impl<'a> Tree<'a> {
    /// Returns `None` unless the bytes are a JSON object or array.
    pub(super) fn parse(bytes: &'a [u8]) -> Option<Self> {
        let tree = Self::of(serde_json::from_slice(bytes).ok()?, 0);
        (!tree.is_scalar()).then_some(tree)
    }

    fn of(raw: &'a RawValue, depth: usize) -> Self {
        let text = raw.get();
        let child = |raw| Self::of(raw, depth + 1);
        let container = match text.as_bytes().first() {
            _ if depth == DEPTH_MAX => None,
            Some(b'[') => serde_json::from_str::<Vec<&RawValue>>(text)
                .ok()
                .map(|items| Self::Array(items.into_iter().map(child).collect())),
            Some(b'{') => serde_json::from_str::<BTreeMap<String, &RawValue>>(text)
                .ok()
                .map(|fields| Self::Object(fields.into_iter().map(|(name, raw)| (name, child(raw))).collect())),
            _ => None,
        };
        container.unwrap_or(Self::Scalar(text))
    }

    pub(super) fn is_scalar(&self) -> bool {
        matches!(self, Self::Scalar(_))
    }

    pub(super) fn is_string(&self) -> bool {
        matches!(self, Self::Scalar(text) if text.starts_with('"'))
    }

    /// The fields of an object. Anything else has none.
    pub(super) fn fields(&self) -> &Fields<'a> {
        static NONE: Fields<'static> = Fields::new();
        if let Self::Object(fields) = self { fields } else { &NONE }
    }

    /// The items of an array. Anything else has none.
    pub(super) fn items(&self) -> &[Self] {
        if let Self::Array(items) = self { items } else { &[] }
    }

    /// Sorts every array, for comparisons in which the order of a set must not matter.
    pub(super) fn sorted(self) -> Self {
        match self {
            Self::Scalar(_) => self,
            Self::Array(items) => {
                let mut items: Vec<_> = items.into_iter().map(Self::sorted).collect();
                items.sort();
                Self::Array(items)
            }
            Self::Object(fields) => {
                Self::Object(fields.into_iter().map(|(name, tree)| (name, tree.sorted())).collect())
            }
        }
    }

    /// The document with sorted names and no spaces.
    pub(super) fn text(&self) -> String {
        match self {
            Self::Scalar(text) => (*text).to_owned(),
            Self::Array(items) => format!("[{}]", items.iter().map(Self::text).collect::<Vec<_>>().join(",")),
            Self::Object(fields) => {
                let field = |(name, tree): (&String, &Self)| {
                    format!("{}:{}", serde_json::Value::from(name.as_str()), tree.text())
                };
                format!("{{{}}}", fields.iter().map(field).collect::<Vec<_>>().join(","))
            }
        }
    }
}
