//! Has the program make its commonest calls on files [directly](weft_gate::call_directly), in a process that enters the gate.
//!
//! These functions are not exported. They replace the C library's in the slots through which the loaded objects call those, and
//! only where nothing else wraps them. So their addresses stay the same, and a process outside the gate pays nothing.

use std::ffi::{CStr, c_int, c_long, c_void};
use std::sync::atomic::{AtomicUsize, Ordering};

use libc::{SYS_close, SYS_fstat, SYS_lseek, SYS_newfstatat, SYS_openat, SYS_read, SYS_write};
use weft_sys::loaded_objects::{self, Object, base_of};

use super::slot_uses::only_called;
use crate::{next_function, set_errno};

const HERE: u64 = libc::AT_FDCWD as u64;
const NO_FOLLOW: u64 = libc::AT_SYMLINK_NOFOLLOW as u64;
/// `_STAT_VER` in <bits/stat.h>.
const STAT_VERSION: c_int = 1;
/// The kernel's `struct termios` is smaller.
const TERMINAL_WORDS: usize = 8;

/// Each function takes at most four integers or pointers, and returns one. Cancellation unwinds it.
type Function = unsafe extern "C-unwind" fn(u64, u64, u64, u64) -> i64;

struct Replacement {
    /// The C library has one function under all of these.
    names: &'static [&'static CStr],
    ours: Function,
    /// The address of that function; 0 if it is not to be replaced.
    theirs: &'static AtomicUsize,
}

macro_rules! replacements {
    ($($($name:literal)|+, $arguments:pat => $direct:expr;)*) => {
        static ALL: &[Replacement] = &[$({
            static THEIRS: AtomicUsize = AtomicUsize::new(0);
            unsafe extern "C-unwind" fn ours(first: u64, second: u64, third: u64, fourth: u64) -> i64 {
                let $arguments = [first, second, third, fourth];
                // SAFETY: the caller's promise. No slot has this function before the other one is known.
                unsafe {
                    let theirs = std::mem::transmute::<usize, Function>(THEIRS.load(Ordering::Relaxed));
                    if let Some(result) = $direct { result } else { theirs(first, second, third, fourth) }
                }
            }
            /// The C library's function tolerates a misaligned stack, and compiled Rust does not.
            #[unsafe(naked)]
            unsafe extern "C-unwind" fn entry(_: u64, _: u64, _: u64, _: u64) -> i64 {
                std::arch::naked_asm!(
                    ".cfi_startproc",
                    "lea r11, [rsp + 8]",
                    "test r11b, 15",
                    "jz {ours}",
                    "jmp qword ptr [rip + {theirs}]",
                    ".cfi_endproc",
                    ours = sym ours,
                    theirs = sym THEIRS,
                )
            }
            Replacement { names: &[$($name),+], ours: entry, theirs: &THEIRS }
        }),*];
    };
}

replacements! {
    c"read", all => call(SYS_read, all);
    c"write", all => call(SYS_write, all);
    c"open" | c"open64", [path, flags, mode, _] => call(SYS_openat, [HERE, path, flags, mode]);
    c"openat" | c"openat64", all => call(SYS_openat, all);
    c"close", all => call(SYS_close, all);
    c"lseek" | c"lseek64", all => call(SYS_lseek, all);
    // Some versions of the C library use another system call, and a seccomp filter may allow only that one.
    c"fstat" | c"fstat64", all => weft_gate::call_directly(SYS_fstat, all).filter(|&result| result == 0);
    c"stat" | c"stat64", [path, status, ..] => call(SYS_newfstatat, [HERE, path, status, 0]);
    c"lstat" | c"lstat64", [path, status, ..] => call(SYS_newfstatat, [HERE, path, status, NO_FOLLOW]);
    c"fstatat" | c"fstatat64", all => call(SYS_newfstatat, all);
    // Programs that were built before glibc 2.33 call these instead.
    c"__fxstat" | c"__fxstat64", [version, file, status, _] => call_as_of(version, SYS_fstat, [file, status, 0, 0]);
    c"__xstat" | c"__xstat64", [version, path, status, _] => call_as_of(version, SYS_newfstatat, [HERE, path, status, 0]);
    c"__lxstat" | c"__lxstat64", [version, path, status, _] =>
        call_as_of(version, SYS_newfstatat, [HERE, path, status, NO_FOLLOW]);
    c"isatty", [file, ..] => is_terminal(file);
}

/// Makes a direct call if it can, and reports an error as the C library does.
unsafe fn call(number: c_long, arguments: [u64; 4]) -> Option<i64> {
    // SAFETY: the caller's promise.
    let result = unsafe { weft_gate::call_directly(number, arguments) }?;
    if (-4095..0).contains(&result) {
        set_errno(-result as c_int);
        return Some(-1);
    }
    Some(result)
}

/// The same, if this `version` of `struct stat` is the kernel's.
unsafe fn call_as_of(version: u64, number: c_long, arguments: [u64; 4]) -> Option<i64> {
    // SAFETY: the caller's promise.
    if version as c_int == STAT_VERSION { unsafe { call(number, arguments) } } else { None }
}

unsafe fn is_terminal(file: u64) -> Option<i64> {
    let mut settings = [0_u64; TERMINAL_WORDS];
    // SAFETY: the settings have space for the answer.
    let result = unsafe { call(libc::SYS_ioctl, [file, libc::TCGETS, settings.as_mut_ptr() as u64, 0]) }?;
    Some((result == 0).into())
}

/// Finds the functions that nothing wraps. Called before the program's own code, because `dlsym` is not safe later.
pub fn look_up() {
    // SAFETY: no other thread changes the environment yet.
    if !unsafe { libc::getenv(c"LD_AUDIT".as_ptr()) }.is_null() {
        // An auditor may bind any slot to a function of its own.
        return;
    }
    let c_library = base_of(next_function(c"gnu_get_libc_version"));
    for Replacement { names, theirs, .. } in ALL {
        // SAFETY: the names end with a zero.
        let mut found = names.iter().map(|name| unsafe { libc::dlsym(libc::RTLD_DEFAULT, name.as_ptr()) });
        let first = found.next().filter(|first| found.all(|other| other == *first) && base_of(*first) == c_library);
        theirs.store(first.map_or(0, |first| first as usize), Ordering::Relaxed);
    }
    // SAFETY: this has no conditions. Before glibc 2.33, some are missing, and the program must not find that error.
    unsafe { libc::dlerror() };
}

/// Replaces them, while the process has one thread and has loaded no library that could bind to other definitions.
pub fn redirect() {
    // `dlsym` has not found wrappers that are exported only under a version.
    loaded_objects::for_each(|object| {
        for Replacement { names, theirs, .. } in ALL {
            if !object.has(theirs.load(Ordering::Relaxed)) && names.iter().any(|name| object.defines(name)) {
                theirs.store(0, Ordering::Relaxed);
            }
        }
    });
    let own = base_of(redirect as *const c_void);
    loaded_objects::for_each(|object| {
        if object.base != own {
            redirect_in(object);
        }
    });
}

fn redirect_in(object: &Object) {
    let mut slots = Vec::new();
    for import in object.imports().filter(|import| !import.is_defined) {
        let Some(found) = ALL.iter().find(|it| it.names.contains(&import.name)) else { continue };
        // SAFETY: the slot is the object's.
        let (bound, theirs) = (unsafe { import.slot.read() }, found.theirs.load(Ordering::Relaxed));
        if theirs != 0 && (bound == theirs || import.is_call && is_unbound(object, bound)) {
            slots.push((import, found.ours));
        }
    }
    let doubtful: Vec<_> = slots.iter().filter(|(it, _)| !it.is_call).map(|(it, _)| it.slot as usize).collect();
    let called = only_called(object, &doubtful);
    for (import, ours) in slots.iter().filter(|(it, _)| it.is_call || called.contains(&(it.slot as usize))) {
        // SAFETY: the slot is the object's, and gets a function that does the same.
        unsafe { object.write(import.slot, *ours as usize) };
    }
}

/// Until its first use, a lazy slot points to a stub in its own object, which pushes the slot's index. A program that has hooked
/// the slot may have put a function of that object there.
fn is_unbound(object: &Object, target: usize) -> bool {
    const ENDBR64: [u8; 4] = [0xf3, 0x0f, 0x1e, 0xfa];
    const PUSH_IMMEDIATE: u8 = 0x68;
    // SAFETY: the bytes are in the object's code.
    let code =
        (object.has(target) && object.has(target + ENDBR64.len())).then(|| unsafe { *(target as *const [u8; 5]) });
    code.is_some_and(|code| code.strip_prefix(&ENDBR64).unwrap_or(&code)[0] == PUSH_IMMEDIATE)
}
