//! Keeps the pager's SIGSEGV handler in effect, whatever the program installs later.
//!
//! Python's `faulthandler` and the workers of PyTorch's DataLoader install handlers that take every fault for a crash. So,
//! as with the JVM's `libjsig`, the calls of all libraries are redirected:
//! * `sigaction` and `signal` only record the program's action for SIGSEGV. It gets the signals that are not page faults.
//! * `pthread_sigmask` and `sigprocmask` do not block SIGSEGV, because the kernel kills a thread that faults then.
//! * `mprotect` and `pkey_mprotect` refuse paged memory, whose missing pages would read as zeros.
//! * `madvise` refuses to discard paged memory that would then read as zeros, unknown to its pager.
//!
//! Loaded libraries get the replacements in their global offset tables. Later ones get them from the loader, before their
//! constructors run, because the C library's symbols are changed too.

use std::ffi::{CStr, c_int, c_void};
use std::mem::{transmute_copy, zeroed};
use std::ops::Range;
use std::ptr::null_mut;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};

use libc::{SIGSEGV, sighandler_t, siginfo_t, sigset_t};

use crate::loaded_objects;
use crate::signal::{self, Handler};

/// The process in which the handler was installed last. A `vfork` child shares this memory, but not the signal actions.
static OWNER: AtomicU32 = AtomicU32::new(0);
/// The process in which a thread is redirecting. Unlike a mutex, this is not left locked in a forked child.
static REDIRECTING: AtomicU32 = AtomicU32::new(0);
/// Whether the C library's symbols have been changed.
static IS_REDEFINED: AtomicBool = AtomicBool::new(false);
/// The sum of the addresses of the libraries that were redirected last.
static REDIRECTED: AtomicUsize = AtomicUsize::new(0);
/// The program's action, as [`pack`] returns it.
static PROGRAMS_ACTION: AtomicU64 = AtomicU64::new(0);
static FUNCTIONS: OnceLock<Functions> = OnceLock::new();

/// The flags that are kept besides `SA_SIGINFO`. All are in the highest byte.
const HIGH_FLAGS: c_int = libc::SA_ONSTACK | libc::SA_RESTART | libc::SA_NODEFER | libc::SA_RESETHAND;
/// No address of a program has more bits.
const ADDRESS_BITS: u32 = 56;

type RangeTest = fn(Range<u64>) -> bool;
type SetMask = unsafe extern "C" fn(c_int, *const sigset_t, *mut sigset_t) -> c_int;

/// The pager's functions, and the originals of the redirected ones.
struct Functions {
    handler: Handler,
    is_paged: RangeTest,
    refuses_discard: RangeTest,
    sigaction: unsafe extern "C" fn(c_int, *const libc::sigaction, *mut libc::sigaction) -> c_int,
    signal: unsafe extern "C" fn(c_int, sighandler_t) -> sighandler_t,
    pthread_sigmask: SetMask,
    sigprocmask: SetMask,
    mprotect: unsafe extern "C" fn(*mut c_void, usize, c_int) -> c_int,
    pkey_mprotect: unsafe extern "C" fn(*mut c_void, usize, c_int, c_int) -> c_int,
    madvise: unsafe extern "C" fn(*mut c_void, usize, c_int) -> c_int,
}

unsafe extern "C" {
    fn pkey_mprotect(start: *mut c_void, len: usize, permissions: c_int, key: c_int) -> c_int;
}

/// Puts `handler` in front of the current action. The arguments must be the same each time.
pub(super) fn install(handler: Handler, is_paged: RangeTest, refuses_discard: RangeTest) {
    if FUNCTIONS.get().is_none() {
        // Not `get_or_init`: a child that is forked during these lookups would wait for them forever.
        let _ = FUNCTIONS.set(Functions {
            handler,
            is_paged,
            refuses_discard,
            sigaction: original(c"sigaction", libc::sigaction as _),
            signal: original(c"signal", libc::signal as _),
            pthread_sigmask: original(c"pthread_sigmask", libc::pthread_sigmask as _),
            sigprocmask: original(c"sigprocmask", libc::sigprocmask as _),
            mprotect: original(c"mprotect", libc::mprotect as _),
            pkey_mprotect: original(c"pkey_mprotect", pkey_mprotect as _),
            madvise: original(c"madvise", advise_directly as _),
        });
    }
    // SAFETY: zeroed actions are valid, and the handler has the signature that its flags say.
    unsafe {
        let (mut ours, mut before): (libc::sigaction, libc::sigaction) = (zeroed(), zeroed());
        // The program's handler needs its alternate stack to report a stack overflow.
        (ours.sa_sigaction, ours.sa_flags) = (handler as usize, libc::SA_SIGINFO | libc::SA_ONSTACK);
        // Another handler could touch a missing page, or jump out of the wait.
        libc::sigfillset(&raw mut ours.sa_mask);
        (functions().sigaction)(SIGSEGV, &raw const ours, &raw mut before);
        if before.sa_sigaction != ours.sa_sigaction {
            PROGRAMS_ACTION.store(pack(&before), Ordering::Release);
        }
    }
    OWNER.store(std::process::id(), Ordering::Release);
}

/// Redirects the libraries that were loaded since the last call, if this process pages by signals. It takes the loader's
/// locks, which a forked child may find held, so call it before a fork instead of after it.
pub fn redirect_libraries() {
    if FUNCTIONS.get().is_none() {
        return;
    }
    exclusively(|| {
        if !IS_REDEFINED.swap(true, Ordering::Relaxed) {
            redefine();
        }
    });
    let mut loaded = Vec::new();
    loaded_objects::for_each(|object| loaded.push(object.base));
    // This waits for a `dlopen` in progress, so the listed libraries are completely relocated afterwards.
    loaded_objects::handle_of(redirect as *const c_void);
    let sum = loaded.iter().fold(loaded.len(), |sum, base| sum.wrapping_add(*base));
    exclusively(|| {
        if REDIRECTED.load(Ordering::Relaxed) != sum {
            redirect(&loaded);
            REDIRECTED.store(sum, Ordering::Relaxed);
        }
    });
}

fn exclusively(change: impl FnOnce()) {
    let process = std::process::id();
    while REDIRECTING.swap(process, Ordering::Acquire) == process {
        std::thread::yield_now();
    }
    change();
    REDIRECTING.store(0, Ordering::Release);
}

/// Takes the program's action, as the kernel would.
///
/// # Safety
/// The arguments are those of the running handler.
pub(super) unsafe fn pass_on(info: *mut siginfo_t, context: *mut c_void) {
    let action = unpack(PROGRAMS_ACTION.load(Ordering::Acquire));
    if action.sa_flags & libc::SA_RESETHAND != 0 {
        PROGRAMS_ACTION.store(0, Ordering::Release);
    }
    // SAFETY: the caller's promise.
    unsafe {
        if action.sa_sigaction == libc::SIG_DFL || action.sa_sigaction == libc::SIG_IGN && (*info).si_code > 0 {
            // The process is about to be killed, so the default action must really be installed.
            OWNER.store(0, Ordering::Release);
        }
        let mut mask = (*context.cast::<libc::ucontext_t>()).uc_sigmask;
        if action.sa_flags & libc::SA_NODEFER == 0 {
            libc::sigaddset(&raw mut mask, SIGSEGV);
        }
        (functions().pthread_sigmask)(libc::SIG_SETMASK, &raw const mask, null_mut());
        signal::pass_on(&action, SIGSEGV, info, context);
    }
}

fn functions() -> &'static Functions {
    FUNCTIONS.get().expect("set before any call is redirected")
}

/// The function that the loader binds `name` to, or the `linked` one in a static program.
fn original<F: Copy>(name: &CStr, linked: F) -> F {
    // SAFETY: the name is a string, and the function has the type of the linked one.
    unsafe {
        let found = [libc::RTLD_DEFAULT, libc::RTLD_NEXT].map(|scope| libc::dlsym(scope, name.as_ptr()));
        found.iter().find(|at| loaded_objects::is_definition(**at)).map_or(linked, |at| transmute_copy(at))
    }
}

/// The name, the original and the replacement of each redirected function.
fn replacements() -> [(&'static CStr, *const (), *const ()); 7] {
    let theirs = functions();
    [
        (c"sigaction", theirs.sigaction as _, set_action as _),
        (c"signal", theirs.signal as _, set_handler as _),
        (c"pthread_sigmask", theirs.pthread_sigmask as _, set_thread_mask as _),
        (c"sigprocmask", theirs.sigprocmask as _, set_process_mask as _),
        (c"mprotect", theirs.mprotect as _, protect as _),
        (c"pkey_mprotect", theirs.pkey_mprotect as _, protect_with_key as _),
        (c"madvise", theirs.madvise as _, advise as _),
    ]
}

fn redefine() {
    loaded_objects::for_each(|object| {
        for (name, theirs, ours) in replacements() {
            // SAFETY: each replacement has the signature of its original, and stays loaded, as the signal handler must.
            unsafe { object.redefine(name, theirs as usize, ours as usize) };
        }
    });
}

fn redirect(loaded: &[usize]) {
    let replacements = replacements();
    loaded_objects::for_each(|object| {
        for import in object.imports().filter(|import| !import.is_defined) {
            let replacement = replacements.iter().find(|(name, ..)| *name == import.name);
            if let Some((.., function)) = replacement.filter(|_| loaded.contains(&object.base)) {
                // SAFETY: each replacement has the signature of its original.
                unsafe { object.write(import.slot, *function as usize) };
            }
        }
    });
}

/// An action without its mask, in one word that a handler can read atomically.
fn pack(action: &libc::sigaction) -> u64 {
    let flags = ((action.sa_flags & HIGH_FLAGS) >> 24 | action.sa_flags & libc::SA_SIGINFO) as u8;
    // A library that had bypassed the redirection restores the pager's handler, which must not call itself.
    let is_ours = action.sa_sigaction == functions().handler as usize;
    if is_ours { 0 } else { action.sa_sigaction as u64 | u64::from(flags) << ADDRESS_BITS }
}

fn unpack(word: u64) -> libc::sigaction {
    // SAFETY: a zeroed action is valid.
    let (mut action, flags) = (unsafe { zeroed::<libc::sigaction>() }, (word >> ADDRESS_BITS) as c_int);
    action.sa_sigaction = (word & ((1 << ADDRESS_BITS) - 1)) as usize;
    action.sa_flags = flags << 24 & HIGH_FLAGS | flags & libc::SA_SIGINFO;
    action
}

fn is_chained(signal: c_int) -> bool {
    signal == SIGSEGV && OWNER.load(Ordering::Acquire) == std::process::id()
}

unsafe extern "C" fn set_action(signal: c_int, new: *const libc::sigaction, old: *mut libc::sigaction) -> c_int {
    // SAFETY: the caller passes null or valid actions, as to the original.
    unsafe {
        if !is_chained(signal) {
            let Some(mut action) = new.as_ref().copied() else { return (functions().sigaction)(signal, new, old) };
            // The handler may touch a missing page.
            libc::sigdelset(&raw mut action.sa_mask, SIGSEGV);
            return (functions().sigaction)(signal, &raw const action, old);
        }
        let before = match new.as_ref() {
            Some(action) => PROGRAMS_ACTION.swap(pack(action), Ordering::AcqRel),
            None => PROGRAMS_ACTION.load(Ordering::Acquire),
        };
        if !old.is_null() {
            old.write(unpack(before));
        }
    }
    0
}

unsafe extern "C" fn set_handler(signal: c_int, handler: sighandler_t) -> sighandler_t {
    if !is_chained(signal) {
        // SAFETY: these are the caller's arguments for it.
        return unsafe { (functions().signal)(signal, handler) };
    }
    unpack(PROGRAMS_ACTION.swap(pack(&unpack(handler as u64)), Ordering::AcqRel)).sa_sigaction
}

unsafe extern "C" fn set_thread_mask(how: c_int, new: *const sigset_t, old: *mut sigset_t) -> c_int {
    // SAFETY: these are the caller's arguments for it.
    unsafe { set_mask(functions().pthread_sigmask, how, new, old) }
}

unsafe extern "C" fn set_process_mask(how: c_int, new: *const sigset_t, old: *mut sigset_t) -> c_int {
    // SAFETY: as above.
    unsafe { set_mask(functions().sigprocmask, how, new, old) }
}

unsafe fn set_mask(original: SetMask, how: c_int, new: *const sigset_t, old: *mut sigset_t) -> c_int {
    // SAFETY: the caller passes null or valid sets.
    unsafe {
        let Some(mut set) = new.as_ref().copied().filter(|_| how != libc::SIG_UNBLOCK) else {
            return original(how, new, old);
        };
        libc::sigdelset(&raw mut set, SIGSEGV);
        original(how, &raw const set, old)
    }
}

unsafe extern "C" fn protect(start: *mut c_void, len: usize, permissions: c_int) -> c_int {
    // SAFETY: these are the caller's arguments for it.
    unless_paged(start, len, || unsafe { (functions().mprotect)(start, len, permissions) })
}

unsafe extern "C" fn protect_with_key(start: *mut c_void, len: usize, permissions: c_int, key: c_int) -> c_int {
    // SAFETY: as above.
    unless_paged(start, len, || unsafe { (functions().pkey_mprotect)(start, len, permissions, key) })
}

/// Fails with `EINVAL`, as for locked memory, instead of discarding pages behind their pager's back.
unsafe extern "C" fn advise(start: *mut c_void, len: usize, advice: c_int) -> c_int {
    let discards = matches!(advice, libc::MADV_DONTNEED | libc::MADV_DONTNEED_LOCKED | libc::MADV_FREE);
    // SAFETY: errno is this thread's, and these are the caller's arguments for the original.
    unsafe {
        if discards && (functions().refuses_discard)(start as u64..(start as u64).saturating_add(len as u64)) {
            *libc::__errno_location() = libc::EINVAL;
            return -1;
        }
        (functions().madvise)(start, len, advice)
    }
}

/// Stands in for the linked function, which `weft run` replaces.
unsafe extern "C" fn advise_directly(start: *mut c_void, len: usize, advice: c_int) -> c_int {
    // SAFETY: these are the caller's arguments for it.
    unsafe { libc::syscall(libc::SYS_madvise, start, len, advice) as c_int }
}

/// Fails with `EACCES` instead of making a call on paged memory.
fn unless_paged(start: *mut c_void, len: usize, call: impl FnOnce() -> c_int) -> c_int {
    if !(functions().is_paged)(start as u64..(start as u64).saturating_add(len as u64)) {
        return call();
    }
    // SAFETY: errno is this thread's.
    unsafe { *libc::__errno_location() = libc::EACCES };
    -1
}
