//! The job's variables in a process whose parent has given it an environment without them.
//!
//! The parent's [library](crate::exec::environment) then adds two entries, and this one takes them out again, so that the
//! program finds exactly the environment that it was given. `getenv` still answers for the job's variables: MPI libraries need some.

use std::ffi::{CStr, CString, c_char};
use std::ptr::null_mut;
use std::sync::OnceLock;

use crate::next_function::GETENV;

pub const PRELOAD: &[u8] = b"LD_PRELOAD";
/// Its value has an entry on each line.
pub const CARRIED: &[u8] = b"WEFT_RUN_CARRIED";
/// Its value is the program's own entry for `LD_PRELOAD`, if it has one.
pub const REPLACED: &[u8] = b"WEFT_RUN_REPLACED";

static ENTRIES: OnceLock<Vec<CString>> = OnceLock::new();

unsafe extern "C" {
    static mut environ: *mut *const c_char;
}

/// An array of `NAME=value` strings that ends with a null pointer, or is one.
#[derive(Clone, Copy)]
pub struct Environment(pub *const *const c_char);

impl Environment {
    pub fn of_process() -> Self {
        // SAFETY: as in C, no other thread may change it meanwhile.
        Self(unsafe { environ }.cast_const())
    }

    pub fn entries(self) -> impl Iterator<Item = &'static CStr> + Clone {
        // SAFETY: the array has strings up to its end, and the callers use them before the program continues.
        (0..).map_while(move |index| unsafe {
            self.0.wrapping_add(index).as_ref().filter(|entry| !entry.is_null()).map(|entry| CStr::from_ptr(*entry))
        })
    }

    /// The first value of a variable, which `getenv` returns.
    pub fn get(self, name: &[u8]) -> Option<&'static CStr> {
        self.entries().find_map(|entry| value_in(entry, name))
    }

    /// The position and value of its last `LD_PRELOAD`, which the loader uses.
    pub fn preload(self) -> Option<(usize, &'static CStr)> {
        self.entries().enumerate().filter_map(|(index, entry)| Some((index, value_in(entry, PRELOAD)?))).last()
    }
}

pub fn value_in<'a>(entry: &'a CStr, name: &[u8]) -> Option<&'a CStr> {
    entry.to_bytes().strip_prefix(name)?.starts_with(b"=").then(|| &entry[name.len() + 1..])
}

/// The entries that the parent has carried into this process.
pub fn carried() -> &'static [CString] {
    let split = |lines: &CStr| lines.to_bytes().split(|byte| *byte == b'\n').flat_map(CString::new).collect();
    let read = || Environment::of_process().get(CARRIED).map(|lines| ENTRIES.get_or_init(|| split(lines)));
    ENTRIES.get().or_else(read).map_or(&[], Vec::as_slice)
}

fn find_carried(name: &[u8]) -> Option<&'static CStr> {
    carried().iter().find_map(|entry| value_in(entry, name))
}

/// A variable of the program, or else of the job.
pub fn find(name: &[u8]) -> Option<&'static CStr> {
    Environment::of_process().get(name).or_else(|| find_carried(name))
}

/// An allocator may call this while it starts, and then nothing may be looked up.
#[unsafe(no_mangle)]
unsafe extern "C" fn getenv(name: *const c_char) -> *mut c_char {
    // SAFETY: the caller gives a string.
    let (bytes, next) = unsafe { (CStr::from_ptr(name).to_bytes(), GETENV.if_found().map(|next| next(name))) };
    let found = match next {
        Some(value) if !value.is_null() => return value,
        Some(_) => find_carried(bytes),
        None => find(bytes),
    };
    found.map_or(null_mut(), |value| value.as_ptr().cast_mut())
}

/// Restores the program's environment, before its own code.
pub fn hide() {
    let environment = Environment::of_process();
    let is_carried = !carried().is_empty();
    ENTRIES.get_or_init(Vec::new);
    let Some((preload, _)) = environment.preload().filter(|_| is_carried) else { return };
    let restored = environment.entries().enumerate().filter_map(|(index, entry)| match index == preload {
        true => environment.get(REPLACED),
        false => [CARRIED, REPLACED].iter().all(|name| value_in(entry, name).is_none()).then_some(entry),
    });
    let mut words: Vec<_> = restored.map(|entry| entry.as_ptr() as usize).chain([0]).collect();
    // Go and other runtimes expect the auxiliary vector after the array. The two free words become an entry that they skip.
    words.push(libc::AT_IGNORE as usize);
    words.resize(environment.entries().count() + 1, 0);
    // SAFETY: the array keeps its length, and the process has one thread.
    unsafe { environ.cast::<usize>().copy_from_nonoverlapping(words.as_ptr(), words.len()) };
}
