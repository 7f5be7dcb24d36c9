//! The Rust client against the shared scenarios and golden vectors, its examples and its test kit; the Go client; and the
//! table that compares the clients.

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
mod vectors;
mod support {
    pub(crate) mod conformance;
    pub(crate) mod golden;
    pub(crate) mod scenario;
    pub(crate) mod world;
}
