//! Keeps daemon threads from crashing the process when the interpreter exits.
//!
//! Before 3.14, CPython calls `pthread_exit` in any thread that requests the GIL during finalization. glibc then unwinds
//! the stack, which crashes in Rust frames (docs/design/clients.md). Other C libraries do not unwind.

use std::marker::PhantomData;

/// While a guard exists, `pthread_exit` blocks its thread forever, as Python 3.14 does. Hold one wherever the GIL may be
/// released, which includes every call into Python code.
pub(crate) struct ExitGuard(PhantomData<*const ()>);

impl ExitGuard {
    pub(crate) fn new() -> Self {
        #[cfg(all(target_os = "linux", target_env = "gnu"))]
        glibc::enter();
        Self(PhantomData)
    }
}

impl Drop for ExitGuard {
    fn drop(&mut self) {
        #[cfg(all(target_os = "linux", target_env = "gnu"))]
        glibc::leave();
    }
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[allow(unsafe_code)]
mod glibc {
    use std::{
        cell::Cell,
        ffi::{c_int, c_void},
        ptr, thread,
        time::Duration,
    };

    /// Storage for `struct _pthread_cleanup_buffer`.
    type Buffer = [usize; 4];

    unsafe extern "C" {
        fn _pthread_cleanup_push(buffer: *mut Buffer, handler: extern "C" fn(*mut c_void), argument: *mut c_void);
        fn _pthread_cleanup_pop(buffer: *mut Buffer, execute: c_int);
    }

    thread_local! {
        /// A thread's guards are counted and share one buffer, because greenlets drop them in any order.
        static GUARDS: Cell<(usize, *mut Buffer)> = const { Cell::new((0, ptr::null_mut())) };
    }

    pub(super) fn enter() {
        let (count, mut buffer) = GUARDS.get();
        if count == 0 {
            // glibc runs a handler once its buffer is outside the remaining stack. With a buffer on the heap, that is
            // before it unwinds the first frame.
            buffer = Box::into_raw(Box::default());
            // SAFETY: the buffer stays allocated until `leave` has unregistered it.
            unsafe { _pthread_cleanup_push(buffer, block_forever, ptr::null_mut()) };
        }
        GUARDS.set((count + 1, buffer));
    }

    pub(super) fn leave() {
        let (count, buffer) = GUARDS.get();
        GUARDS.set((count - 1, buffer));
        if count == 1 {
            // SAFETY: `enter` allocated and registered the buffer on this thread, and this was its last guard.
            unsafe {
                _pthread_cleanup_pop(buffer, 0);
                drop(Box::from_raw(buffer));
            }
        }
    }

    extern "C" fn block_forever(_: *mut c_void) {
        loop {
            thread::sleep(Duration::MAX);
        }
    }
}
