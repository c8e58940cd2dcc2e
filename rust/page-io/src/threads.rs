//! Starts the pager's threads.

use std::io;
use std::thread::{Builder, JoinHandle};

/// The stack size of a pager's thread. Its own loop needs little; the channels it calls need the space.
const STACK_BYTES: usize = 512 << 10;

/// Starts a thread of the pager. If it panics, the process aborts.
///
/// # Errors
/// The kernel's.
pub fn spawn(name: &str, body: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    /// Aborts the process when a pager thread panics: unresolved faults would hang the process silently.
    struct AbortOnPanic;
    impl Drop for AbortOnPanic {
        fn drop(&mut self) {
            if std::thread::panicking() {
                let _ = rustix::io::write(rustix::stdio::stderr(), b"weft: a pager thread panicked: aborting\n");
                std::process::abort();
            }
        }
    }
    let quiet = move || {
        let _loud = AbortOnPanic;
        // No known kernel refuses this. Without it, signal handlers could run on this stack, which is unwanted but
        // harmless.
        let _ = weft_sys::blocked_signals::block_all();
        body();
    };
    Builder::new().name(name.to_owned()).stack_size(STACK_BYTES).spawn(quiet)
}
