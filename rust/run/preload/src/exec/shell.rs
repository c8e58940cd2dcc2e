//! `system` and `popen`. They give the shell this process's environment, which other threads may be reading. So if that lacks this
//! library, the command is wrapped in one that adds it, and then replaces its shell by another.

use std::ffi::{CStr, c_char, c_int};

use super::environment::{self, Change, Inheritance};
use super::scratch;
use super::target::Target;
use crate::next_function::{POPEN, SYSTEM};
use crate::runtime::variables::{CARRIED, Environment, PRELOAD, REPLACED};

/// The parts of a text, for use between single quotes.
fn quoted(text: &CStr) -> impl Iterator<Item = &[u8]> + Clone {
    text.to_bytes().split(|byte| *byte == b'\'').flat_map(|part| [b"'\\''", part]).skip(1)
}

fn with_adjusted<T>(command: *const c_char, start: impl Fn(*const c_char) -> T) -> T {
    let (shell, given) = (Target::Path(libc::AT_FDCWD, c"/bin/sh".as_ptr()), Environment::of_process());
    let change = if command.is_null() { Change::None } else { environment::change_for(shell, given) };
    let Change::Add(Inheritance { library, variables }) = change else { return start(command) };
    let export = |name: &'static [u8]| [&b"export "[..], name, b"='"].into_iter();
    let (end, own) = ([&b"'; "[..]], given.preload().map(|(_, value)| value).into_iter());
    let preload = quoted(library).chain(own.clone().flat_map(|own| [&b" "[..]].into_iter().chain(quoted(own))));
    let replaced = own.flat_map(|own| export(REPLACED).chain([PRELOAD, b"="]).chain(quoted(own)).chain(end));
    let exports = replaced.chain(export(PRELOAD).chain(preload).chain(end));
    let exports = exports.chain(export(CARRIED).chain(quoted(variables)).chain(end));
    // SAFETY: the C library reads the command too.
    let wrapped = [&b"exec /bin/sh -c -- '"[..]].into_iter().chain(quoted(unsafe { CStr::from_ptr(command) }));
    scratch::with_text(exports.chain(wrapped).chain([&b"' sh"[..]]), &start).unwrap_or_else(|| start(command))
}

#[unsafe(no_mangle)]
unsafe extern "C-unwind" fn system(command: *const c_char) -> c_int {
    // SAFETY: the caller's promise.
    with_adjusted(command, |command| unsafe { SYSTEM.get()(command) })
}

#[unsafe(no_mangle)]
unsafe extern "C-unwind" fn popen(command: *const c_char, mode: *const c_char) -> *mut libc::FILE {
    // SAFETY: the caller's promise.
    with_adjusted(command, |command| unsafe { POPEN.get()(command, mode) })
}
