//! Starts threads that have a runtime of their own.

use std::{
    io,
    sync::mpsc,
    thread::{self, JoinHandle},
};

use tokio::runtime::{Builder, LocalOptions, LocalRuntime};

/// Spawns a thread with its own runtime, and returns once that runtime has opened its file descriptors.
pub fn spawn(name: &str, run: impl FnOnce(&LocalRuntime) + Send + 'static) -> io::Result<JoinHandle<()>> {
    let (failure, failed) = mpsc::channel();
    let body = move || match Builder::new_current_thread().enable_all().build_local(LocalOptions::default()) {
        Ok(runtime) => {
            drop(failure);
            run(&runtime);
        }
        Err(error) => drop(failure.send(error)),
    };
    let thread = thread::Builder::new().name(name.to_owned()).spawn(body)?;
    failed.recv().map_or(Ok(thread), Err)
}
