//! Tests that enforce the repository's conventions, and that run the code examples in its documentation.

mod documents;
mod layers;
mod manual;
mod markdown;
mod published;
mod tidy;
mod version;
