//! The `quorate` command; the library does the work.

use std::process::ExitCode;

/// Uses mimalloc, because the system allocator would return every batch's large buffers to the kernel, and page-fault
/// them in again for the next batch.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    cli::url::parse_arguments().run()
}
