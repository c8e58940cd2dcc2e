//! What decides whether swap can disturb the pager. It also works after `chroot`.

use std::ffi::CStr;
use std::io;
use std::path::Path;

/// Whether this machine has swap now. If the kernel does not tell, it is assumed to.
pub fn is_on() -> bool {
    // SAFETY: the struct is plain data, which the kernel fills in.
    unsafe {
        let mut info: libc::sysinfo = std::mem::zeroed();
        libc::sysinfo(&raw mut info) != 0 || info.totalswap > 0
    }
}

/// Whether swap can be enabled. Only a kernel that was built without it has `/proc/vmstat` and lacks `/proc/swaps`.
pub fn is_supported() -> bool {
    let is_absent = std::fs::metadata("/proc/swaps").is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
    !(is_absent && Path::new("/proc/vmstat").exists())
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
