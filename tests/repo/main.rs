//! The repository's own rules, and the code in its documents.

mod documents;
mod markdown;
mod tidy;
mod version;
