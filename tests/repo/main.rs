//! The repository's own rules, and the code in its documents.

mod documents;
mod layers;
mod manual;
mod markdown;
mod published;
mod tidy;
mod version;
