//! The `quorate` command; the library does the work.

use std::process::ExitCode;

/// The system's allocator would return the large buffers of every batch to the kernel and fault them in again for the next one.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    cli::url::parse_arguments().run()
}
