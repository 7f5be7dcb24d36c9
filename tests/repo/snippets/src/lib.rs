//! Extracts the code examples from the documentation so that they can be tested. `markdown` reads the code blocks, and
//! `pages` lists the pages. The Rust blocks are compiled into the program `quorate-snippet`, which runs one of them.
//! `tests/repo/documents.rs` runs the blocks of all languages, and compares their output with the comments next to
//! them.

pub mod markdown;
pub mod pages;
