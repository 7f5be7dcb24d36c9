//! Backward compatibility tests: the schema and the stored data of earlier releases must keep working.

mod directories;
mod frozen;
mod indexes;
mod replication;
mod schema;
mod transactions;
