//! Finds a library as `dlopen` would for another caller.
//!
//! `dlopen` takes `RUNPATH` and `$ORIGIN` from the object that calls it. Where this library must call it in a program's place,
//! it gives the full path.

use std::ffi::{CStr, CString, OsStr, c_char, c_uint, c_void};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use weft_sys::loaded_objects::handle_of;

/// `Dl_serinfo`, which its entries follow.
#[repr(C)]
struct SearchPath {
    size: usize,
    count: c_uint,
}

/// `Dl_serpath`.
#[repr(C)]
struct Folder {
    name: *const c_char,
    flags: c_uint,
}

/// The start of `struct link_map`.
#[repr(C)]
struct LinkMap {
    base: usize,
    path: *const c_char,
}

/// The file that `name` means to the code at `caller`; `None` if it means the same to this library.
pub fn find(name: &CStr, caller: *const c_void) -> Option<CString> {
    let (name, caller) = (name.to_bytes(), handle_of(caller)?);
    let found = if name.contains(&b'/') {
        let rest = name.strip_prefix(b"$ORIGIN/").or_else(|| name.strip_prefix(b"${ORIGIN}/"))?;
        path_of(caller)?.parent()?.join(OsStr::from_bytes(rest))
    } else {
        let (mut theirs, mut ours) = (folders(caller), folders(handle_of(find as *const c_void)?));
        // Both end with the system's folders, before which the loader consults its cache.
        while !ours.is_empty() && theirs.last() == ours.pop().as_ref() {
            theirs.pop();
        }
        theirs.into_iter().map(|folder| folder.join(OsStr::from_bytes(name))).find(|path| path.is_file())?
    };
    CString::new(found.into_os_string().into_vec()).ok()
}

fn path_of(handle: *mut c_void) -> Option<PathBuf> {
    // SAFETY: a handle is a `link_map`, whose path is a string.
    let path = unsafe { CStr::from_ptr((*handle.cast::<LinkMap>()).path) };
    if path.is_empty() {
        std::env::current_exe().ok()
    } else {
        Some(Path::new(OsStr::from_bytes(path.to_bytes())).into())
    }
}

/// The folders that the loader searches for an object, in order.
fn folders(handle: *mut c_void) -> Vec<PathBuf> {
    let mut head = SearchPath { size: 0, count: 0 };
    // SAFETY: as dlinfo(3) describes it: the first call gives the size of the buffer that the second fills.
    unsafe {
        if libc::dlinfo(handle, libc::RTLD_DI_SERINFOSIZE, (&raw mut head).cast()) != 0 {
            return Vec::new();
        }
        let (count, mut buffer) = (head.count as usize, vec![0_usize; (head.size + size_of::<SearchPath>()) / 8]);
        let list = buffer.as_mut_ptr().cast::<SearchPath>();
        list.write(head);
        if libc::dlinfo(handle, libc::RTLD_DI_SERINFO, list.cast()) != 0 {
            return Vec::new();
        }
        let folders = std::slice::from_raw_parts(list.add(1).cast::<Folder>(), count);
        folders.iter().map(|folder| OsStr::from_bytes(CStr::from_ptr(folder.name).to_bytes()).into()).collect()
    }
}
