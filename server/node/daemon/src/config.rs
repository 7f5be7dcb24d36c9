//! Loads a [`Config`](server::config::Config). Precedence, lowest first: defaults, the file, `QUORATE_*` variables,
//! flags. A key's variable is its name in capitals with `_` for `.`, such as `QUORATE_DEADLINES_DEFAULT_MS`.

pub(crate) mod file;
mod settings;
mod source;
#[cfg(test)]
mod tests;
mod unknown;
mod variables;

pub use settings::{default_file, parse_bytes};
pub use source::{ConfigError, Source};
