//! What earlier releases offered and stored keeps working.

mod directories;
mod frozen;
mod release;
