//! Loads a [`Config`](server::config::Config). Precedence, lowest first: defaults, the file, `QUORATE_*` variables,
//! flags. A key's variable is its name in capitals with `_` for `.`, such as `QUORATE_DEADLINES_DEFAULT_MS`.

mod fields;
pub(crate) mod file;
mod nearest;
mod paths;
mod source;
#[cfg(test)]
mod tests;
mod unknown;
mod variables;

pub use fields::{default_file, parse_bytes};
pub use source::{ConfigError, Source};
