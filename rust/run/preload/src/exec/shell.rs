//! `system` and `popen`. They give the shell this process's environment, which other threads may be reading. So if that lacks this
//! library, the command is wrapped in one that adds it, and then replaces its shell by another.

use std::ffi::{CStr, CString, c_char, c_int};

use super::environment::{self, Change};
use super::target::Target;
use crate::job::room;
use crate::next_function::{POPEN, SYSTEM};
use crate::runtime::variables::{Environment, PRELOAD, REPLACED};

/// The kernel takes no longer argument.
const COMMAND_BYTES_MAX: usize = 128 << 10;

fn quoted(parts: &[&[u8]]) -> Vec<u8> {
    [&b"'"[..], &parts.concat().split(|byte| *byte == b'\'').collect::<Vec<_>>().join(&b"'\\''"[..]), b"'"].concat()
}

/// `None` if the command must be run as it is.
fn wrapped(command: *const c_char) -> Option<CString> {
    // SAFETY: the C library reads the command too.
    let command = (!command.is_null()).then(|| unsafe { CStr::from_ptr(command) })?;
    let (shell, given) = (Target::Path(libc::AT_FDCWD, c"/bin/sh".as_ptr()), Environment::of_process());
    let Change::Add(inheritance) = environment::change_for(shell, given) else { return None };
    let (preload, carried) = (inheritance.preload.to_bytes(), quoted(&[inheritance.carried.to_bytes()]));
    let entries = match given.preload().map(|(_, own)| own.to_bytes()) {
        Some(own) => vec![carried, quoted(&[preload, b" ", own]), quoted(&[REPLACED, b"=", PRELOAD, b"=", own])],
        None => vec![carried, quoted(&[preload])],
    };
    let parts: [&[u8]; 5] =
        [b"export ", &entries.join(&b' '), b"; exec /bin/sh -c -- ", &quoted(&[command.to_bytes()]), b" sh"];
    CString::new(parts.concat()).ok().filter(|wrapped| wrapped.count_bytes() < COMMAND_BYTES_MAX)
}

#[unsafe(no_mangle)]
unsafe extern "C-unwind" fn system(command: *const c_char) -> c_int {
    room::before_spawn();
    // SAFETY: the caller's promise.
    unsafe { SYSTEM.get()(wrapped(command).as_deref().map_or(command, CStr::as_ptr)) }
}

#[unsafe(no_mangle)]
unsafe extern "C-unwind" fn popen(command: *const c_char, mode: *const c_char) -> *mut libc::FILE {
    room::before_spawn();
    // SAFETY: the caller's promise.
    unsafe { POPEN.get()(wrapped(command).as_deref().map_or(command, CStr::as_ptr), mode) }
}
