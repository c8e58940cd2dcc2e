//! Handles SIGBUS for memory that is provided when it is touched, and tells which thread gets signals.

use std::ffi::c_int;
use std::io;
use std::sync::OnceLock;

/// Provides the memory at an address that a thread touched; returns whether it did.
pub type MissingMemory = fn(address: u64) -> bool;

/// What to call, and the action that was set before.
static ON_MISSING_MEMORY: OnceLock<(MissingMemory, libc::sigaction)> = OnceLock::new();

/// Has `provide` called in the thread that touches missing memory, which otherwise gets SIGBUS. If it returns `false`, the
/// signal goes to the handler that was set before. Only the first call of a process has an effect.
///
/// # Errors
/// None that the kernel is known to return.
pub fn on_missing_memory(provide: MissingMemory) -> io::Result<()> {
    if ON_MISSING_MEMORY.get().is_some() {
        return Ok(());
    }
    let _ = ON_MISSING_MEMORY.set((provide, bus_error_action()?));
    set_bus_error_handler(handle_missing_memory, 0)
}

/// The signature that `SA_SIGINFO` asks for.
pub(crate) type Handler = extern "C" fn(c_int, *mut libc::siginfo_t, *mut libc::c_void);

/// What happens on SIGBUS now.
pub(crate) fn bus_error_action() -> io::Result<libc::sigaction> {
    // SAFETY: a zeroed structure is valid, and the kernel only writes to it.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        let result = libc::sigaction(libc::SIGBUS, std::ptr::null(), &raw mut action);
        if result == 0 { Ok(action) } else { Err(io::Error::last_os_error()) }
    }
}

/// Call it only after setting what the handler reads. `flags` are added to `SA_SIGINFO`.
pub(crate) fn set_bus_error_handler(handler: Handler, flags: c_int) -> io::Result<()> {
    // SAFETY: a zeroed structure is valid, and the handler has the right signature.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        (action.sa_sigaction, action.sa_flags) = (handler as usize, libc::SA_SIGINFO | flags);
        let result = libc::sigaction(libc::SIGBUS, &raw const action, std::ptr::null_mut());
        if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    }
}

extern "C" fn handle_missing_memory(signal: c_int, info: *mut libc::siginfo_t, context: *mut libc::c_void) {
    let (provide, before) = ON_MISSING_MEMORY.get().expect("set before the handler");
    // SAFETY: the kernel passes valid pointers, and the thread's own errno is put back.
    unsafe {
        let errno = *libc::__errno_location();
        let provided = (*info).si_code == libc::BUS_ADRERR && provide((*info).si_addr() as u64);
        *libc::__errno_location() = errno;
        if !provided {
            pass_on(before, signal, info, context);
        }
    }
}

/// Takes the earlier action, as the kernel would.
///
/// # Safety
/// The last three arguments are those of a running signal handler.
pub(crate) unsafe fn pass_on(
    before: &libc::sigaction,
    signal: c_int,
    info: *mut libc::siginfo_t,
    context: *mut libc::c_void,
) {
    // SAFETY: the flags say which signature the earlier handler has.
    unsafe {
        let was_sent = (*info).si_code <= 0;
        match before.sa_sigaction {
            libc::SIG_IGN if was_sent => {}
            // The touch or the signal is repeated, and then ends the process.
            libc::SIG_DFL | libc::SIG_IGN => {
                let mut action: libc::sigaction = std::mem::zeroed();
                action.sa_sigaction = libc::SIG_DFL;
                libc::sigaction(signal, &raw const action, std::ptr::null_mut());
                if was_sent {
                    libc::raise(signal);
                }
            }
            handler if before.sa_flags & libc::SA_SIGINFO != 0 => {
                let handler: Handler = std::mem::transmute(handler);
                handler(signal, info, context);
            }
            handler => {
                let handler: extern "C" fn(c_int) = std::mem::transmute(handler);
                handler(signal);
            }
        }
    }
}

/// Whether this is the process's main thread.
pub fn is_main_thread() -> bool {
    rustix::thread::gettid() == rustix::process::getpid()
}
