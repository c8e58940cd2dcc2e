//! The environment that a new program gets in place of the one that the caller has given.

use std::ffi::{CStr, CString, c_char};
use std::iter::once;
use std::sync::OnceLock;

use weft_sys::loaded_objects;

use super::scratch;
use super::target::{self, Reaction, Target};
use crate::runtime::variables::{self, CARRIED, Environment, PRELOAD, REPLACED};
use crate::set_errno;

/// `weft run` lists here what each process needs.
const NAMES: &[u8] = b"WEFT_RUN_VARIABLES";
const FILE_NAME: &[u8] = b"libweft_preload.so";

static INHERITANCE: OnceLock<Inheritance> = OnceLock::new();

/// What this process passes on.
pub struct Inheritance {
    pub library: &'static CStr,
    /// The value of [`CARRIED`].
    pub variables: CString,
}

/// What must be done to an environment.
pub enum Change {
    None,
    Add(&'static Inheritance),
    Remove,
}

/// Called before the program's own code.
pub fn begin() {
    let names = variables::find(NAMES).unwrap_or_default().to_bytes().split(|byte| *byte == b' ').chain([NAMES]);
    let entries = names.filter_map(|name| Some([name, b"=", variables::find(name)?.to_bytes()].concat()));
    let variables = CString::new(entries.collect::<Vec<_>>().join(&b'\n'));
    if let (Some(library), Ok(variables)) = (loaded_objects::path_of(begin as *const _), variables) {
        INHERITANCE.get_or_init(|| Inheritance { library, variables });
    }
}

/// The libraries in a value of `LD_PRELOAD`.
fn libraries_in(value: &CStr) -> impl Iterator<Item = &[u8]> + Clone {
    value.to_bytes().split(|byte| b" :".contains(byte)).filter(|library| !library.is_empty())
}

pub fn change_for(target: Target, given: Environment) -> Change {
    let Some(inheritance) = INHERITANCE.get() else { return Change::None };
    let error = std::io::Error::last_os_error().raw_os_error();
    let libraries = libraries_in(given.preload().map(|(_, value)| value).unwrap_or_default());
    let has_library = libraries.clone().any(|library| library.ends_with(FILE_NAME));
    let has_job = given.get(CARRIED).is_some() || [&b"WEFT_RUN"[..], NAMES].iter().all(|it| given.get(it).is_some());
    let is_unwanted = given.get(b"WEFT_RUN") == Some(c"off")
        // Valgrind's tools are static, and load the program themselves.
        || given.get(b"VALGRIND_LAUNCHER").is_some()
        || libraries.clone().any(target::is_sanitizer)
        // After `chroot`, in a container, or for another user.
        || rustix::fs::access(inheritance.library, rustix::fs::Access::READ_OK).is_err();
    let reaction = if is_unwanted { Reaction::Rejects } else { target.reaction() };
    error.into_iter().for_each(set_errno);
    match reaction {
        Reaction::Loads if !(has_library && has_job) => Change::Add(inheritance),
        Reaction::Rejects if has_library => Change::Remove,
        _ => Change::None,
    }
}

/// Calls `start` with the environment for `target`.
pub fn with_adjusted<T>(target: Target, given: Environment, start: impl Fn(*const *const c_char) -> T) -> T {
    let own = given.preload().map(|(_, value)| value);
    let entry = |name: &'static [u8]| [name, b"="].into_iter();
    let adjusted = match change_for(target, given) {
        Change::None => None,
        Change::Add(Inheritance { library, variables }) => {
            let others = own.into_iter().flat_map(|own| [b" ", own.to_bytes()]);
            let replaced = entry(REPLACED).chain(entry(PRELOAD)).chain(own.map(CStr::to_bytes));
            scratch::with_text(entry(PRELOAD).chain([library.to_bytes()]).chain(others), |preload| {
                scratch::with_text(entry(CARRIED).chain([variables.to_bytes()]), |carried| {
                    scratch::with_text(replaced, |replaced| {
                        let added = [carried, if own.is_some() { replaced } else { preload }];
                        with_entries(given, Some(preload), &added, &start)
                    })?
                })?
            })
            .flatten()
        }
        Change::Remove => {
            let others = libraries_in(own.unwrap_or_default()).filter(|library| !library.ends_with(FILE_NAME));
            let listed = others.clone().flat_map(|library| [b" ", library]).skip(1);
            scratch::with_text(entry(PRELOAD).chain(listed), |preload| {
                with_entries(given, others.last().map(|_| preload), &[], &start)
            })
            .flatten()
        }
    };
    adjusted.unwrap_or_else(|| start(given.0))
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
