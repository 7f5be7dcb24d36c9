//! Backward compatibility tests: the interfaces and stored data of earlier releases must keep working.

mod directories;
mod frozen;
mod release;
