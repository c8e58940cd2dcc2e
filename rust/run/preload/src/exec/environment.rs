//! The environment that a new program gets in place of the one that the caller has given.

use std::ffi::{CStr, CString, c_char};
use std::iter::once;
use std::sync::OnceLock;

use rustix::process::{Resource, getrlimit};
use weft_sys::loaded_objects;

use super::target::{Reaction, Target};
use super::{filters, scratch};
use crate::runtime::variables::{self, CARRIED, Environment, PRELOAD, REPLACED};
use crate::set_errno;

/// `weft run` lists here what each process needs.
const NAMES: &[u8] = b"WEFT_RUN_VARIABLES";
const FILE_NAME: &[u8] = b"libweft_preload.so";

/// With a lower `ulimit -v` or `-d`, this library and its heap may not fit. With the higher one, they take only a small part.
const MAPPABLE_BYTES_MIN: u64 = 48 << 20;
const AMPLE_BYTES: u64 = 1 << 30;

static INHERITANCE: OnceLock<Inheritance> = OnceLock::new();

/// What this process passes on.
pub struct Inheritance {
    library: &'static CStr,
    /// The library of the unwinder, without which the loader fails.
    dependency: &'static CStr,
    local_bytes: u64,
    /// The entries for [`PRELOAD`] and [`CARRIED`].
    pub preload: CString,
    pub carried: CString,
}

unsafe extern "C" {
    fn _Unwind_Resume();
}

/// What must be done to an environment.
pub enum Change {
    None,
    Add(&'static Inheritance),
    Remove,
}

/// Called before the program's own code.
pub fn begin(local_bytes: u64) {
    let names = variables::find(NAMES).unwrap_or_default().to_bytes().split(|byte| *byte == b' ').chain([NAMES]);
    let entries = names.filter_map(|name| Some([name, b"=", variables::find(name)?.to_bytes()].concat()));
    let (lines, entry) =
        (entries.collect::<Vec<_>>().join(&b'\n'), |parts: [&[u8]; 2]| CString::new(parts.join(&b'=')));
    if let [Some(library), Some(dependency)] =
        [begin as *const _, _Unwind_Resume as *const _].map(loaded_objects::path_of)
        && let [Ok(preload), Ok(carried)] = [[PRELOAD, library.to_bytes()], [CARRIED, &lines]].map(entry)
    {
        INHERITANCE.get_or_init(|| Inheritance { library, dependency, local_bytes, preload, carried });
    }
    filters::begin();
}

/// After `chroot`, in a container, or for another user, it may not be.
fn is_readable(path: &CStr) -> bool {
    rustix::fs::access(path, rustix::fs::Access::READ_OK).is_ok()
}

/// The most memory that the program may map.
fn mappable_bytes() -> u64 {
    [Resource::As, Resource::Data].into_iter().filter_map(|it| getrlimit(it).current).min().unwrap_or(u64::MAX)
}

impl Inheritance {
    /// Whether a program that has not asked for the library is sure to load it, and can gain from it.
    fn is_worth_adding(&self) -> bool {
        mappable_bytes() > self.local_bytes.min(AMPLE_BYTES) && is_readable(self.dependency)
    }
}

/// The libraries in a value of `LD_PRELOAD`.
fn libraries_in(value: &CStr) -> impl Iterator<Item = &[u8]> + Clone {
    value.to_bytes().split(|byte| b" :".contains(byte)).filter(|library| !library.is_empty())
}

#[inline(never)]
pub fn change_for(target: Target, given: Environment) -> Change {
    let Some(inheritance) = INHERITANCE.get().filter(|_| !filters::are_likely()) else { return Change::None };
    let error = std::io::Error::last_os_error().raw_os_error();
    let libraries = libraries_in(given.preload().map(|(_, value)| value).unwrap_or_default());
    let has_library = libraries.clone().any(|library| library.ends_with(FILE_NAME));
    let has_job = given.get(CARRIED).is_some() || [&b"WEFT_RUN"[..], NAMES].iter().all(|it| given.get(it).is_some());
    let is_unwanted = given.get(b"WEFT_RUN") == Some(c"off")
        // Valgrind's tools are static, and load the program themselves.
        || given.get(b"VALGRIND_LAUNCHER").is_some()
        || libraries.clone().any(weft_sys::executable::is_sanitizer)
        || mappable_bytes() < MAPPABLE_BYTES_MIN
        || !is_readable(inheritance.library);
    let reaction = if is_unwanted { Reaction::Rejects } else { target.reaction() };
    error.into_iter().for_each(set_errno);
    match reaction {
        Reaction::Loads if !(has_library && has_job) && inheritance.is_worth_adding() => Change::Add(inheritance),
        Reaction::Rejects if has_library => Change::Remove,
        _ => Change::None,
    }
}

/// Calls `start` with the environment for `target`, unless that is the given one.
pub fn if_adjusted<T>(target: Target, given: Environment, start: impl Fn(*const *const c_char) -> T) -> Option<T> {
    let own = given.preload().map(|(_, value)| value);
    match change_for(target, given) {
        Change::None => None,
        Change::Add(Inheritance { preload, carried, .. }) => match own.map(CStr::to_bytes) {
            None => with_entries(given, None, &[carried.as_ptr(), preload.as_ptr()], &start),
            Some(own) => scratch::with_text([preload.to_bytes(), b" ", own].into_iter(), |preload| {
                scratch::with_text([REPLACED, b"=", PRELOAD, b"=", own].into_iter(), |replaced| {
                    with_entries(given, Some(preload), &[carried.as_ptr(), replaced], &start)
                })?
            })?,
        },
        Change::Remove => {
            let others = libraries_in(own.unwrap_or_default()).filter(|library| !library.ends_with(FILE_NAME));
            let listed = others.clone().flat_map(|library| [b" ", library]).skip(1);
            scratch::with_text([PRELOAD, b"="].into_iter().chain(listed), |preload| {
                with_entries(given, others.last().map(|_| preload), &[], &start)
            })?
        }
    }
}

/// Calls `start` with the environment for `target`.
pub fn with_adjusted<T>(target: Target, given: Environment, start: impl Fn(*const *const c_char) -> T) -> T {
    if_adjusted(target, given, &start).unwrap_or_else(|| start(given.0))
}

/// Calls `start` with a copy of `given`, in which `preload` replaces the entry for `LD_PRELOAD`.
fn with_entries<T>(
    given: Environment,
    preload: Option<*const c_char>,
    added: &[*const c_char],
    start: impl Fn(*const *const c_char) -> T,
) -> Option<T> {
    let position = given.preload().map(|(index, _)| index);
    let kept = given.entries().enumerate();
    let kept = kept.filter_map(|(index, entry)| if Some(index) == position { preload } else { Some(entry.as_ptr()) });
    let entries = kept.chain(added.iter().copied()).chain(once(std::ptr::null()));
    scratch::with_words(entries.clone().count(), |words| {
        words.iter_mut().zip(entries).for_each(|(word, entry)| _ = word.write(entry as usize));
        start(words.as_ptr().cast())
    })
}
