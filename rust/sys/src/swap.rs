//! What decides whether swap can disturb the pager. It needs no file, so it also works after `chroot`.

use std::ffi::CStr;

/// Whether this machine has swap now. If the kernel does not tell, it is assumed to.
pub fn is_on() -> bool {
    // SAFETY: the struct is plain data, which the kernel fills in.
    unsafe {
        let mut info: libc::sysinfo = std::mem::zeroed();
        libc::sysinfo(&raw mut info) != 0 || info.totalswap > 0
    }
}

/// The kernel's release, such as `6.8.0-45-generic`; empty if it does not tell.
pub fn kernel_release() -> String {
    // SAFETY: the struct is plain data, and its strings end with a zero, whether the kernel fills them in or not.
    unsafe {
        let mut names: libc::utsname = std::mem::zeroed();
        libc::uname(&raw mut names);
        CStr::from_ptr(names.release.as_ptr()).to_string_lossy().into_owned()
    }
}
