//! The code in the documents as programs: how it is read (`markdown`), and from which pages (`pages`). The Rust blocks
//! are compiled into the program `quorate-snippet`, which runs one of them; `tests/` runs the blocks of all languages
//! and compares their output with the comments next to them.

pub mod markdown;
pub mod pages;
