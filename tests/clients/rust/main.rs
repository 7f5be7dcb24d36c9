//! Integration tests for the client libraries. They run the Rust client against the scenarios and golden vectors that
//! all languages share, test its examples and its test kit, run the Go client, and check the table that compares the
//! clients.

mod buckets;
mod codecs;
mod examples;
mod go_client;
mod lazy;
mod levels;
mod locks;
mod parity;
mod scenarios;
mod testing_page;
mod testkit;
mod transactions;
mod vectors;
mod support {
    pub(crate) mod conformance;
    pub(crate) mod golden;
    pub(crate) mod scenario;
    pub(crate) mod world;
}
