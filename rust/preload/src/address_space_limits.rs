//! Calls that concern the whole address space, of which the room reserves far more than the program uses.

use std::ffi::c_int;
use std::io;
use std::ptr::{null, null_mut};

use libc::{MCL_ONFAULT, RLIM_INFINITY, RLIMIT_AS, RLIMIT_DATA, RLIMIT_NOFILE, pid_t, rlimit};
use weft_sys::memory::PAGE_BYTES;

use crate::obstacles::{FILES_MIN, warn};
use crate::{growth, own_heap, ranges_outside_room, reserved_range, set_errno};

/// The pager's tables have a few bytes for each page.
const TABLES_PART: u64 = 64;
/// The room fragments, so it has this many times the addresses that a limited program can fill.
const ROOM_TIMES_DATA: u64 = 4;

/// Locks what the program touches from now on, but not the room: its pages could not leave.
#[unsafe(no_mangle)]
extern "C" fn mlockall(flags: c_int) -> c_int {
    // Without this flag, the kernel would fill all of the room now.
    let flags = if reserved_range::is_reserved() { flags | MCL_ONFAULT } else { flags };
    // SAFETY: locking changes no content.
    let locked = unsafe { libc::syscall(libc::SYS_mlockall, flags) } as c_int;
    if locked == 0 && reserved_range::is_reserved() {
        let (base, len) = reserved_range::span();
        // SAFETY: as above.
        unsafe { libc::syscall(libc::SYS_munlock, base, len) };
    } else if reserved_range::is_reserved() && io::Error::last_os_error().raw_os_error() == Some(libc::ENOMEM) {
        warn(
            "mlockall(MCL_CURRENT) fails, because the address space that is reserved for paging exceeds RLIMIT_MEMLOCK. \
             If the program needs it, ask an administrator for `ulimit -l unlimited`",
        );
        set_errno(libc::ENOMEM);
    }
    locked
}

/// How much address space of `space` bytes the room may take. Where the data of a process is limited, it can use no more
/// than that, and the pager's tables are data too.
pub fn room_bytes(space: usize) -> usize {
    let mut limit = rlimit { rlim_cur: RLIM_INFINITY, rlim_max: RLIM_INFINITY };
    // SAFETY: the kernel writes a limit.
    unsafe { libc::syscall(libc::SYS_prlimit64, 0, RLIMIT_DATA, null::<rlimit>(), &raw mut limit) };
    let most = limit.rlim_cur.saturating_mul(ROOM_TIMES_DATA);
    (space as u64).min(most).next_multiple_of(PAGE_BYTES as u64) as usize
}

/// Applies the limit of addresses that a process has from the one that started it, once the room is reserved.
pub fn begin() {
    let mut limit = rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: this writes a limit.
    if unsafe { getrlimit(RLIMIT_AS.cast_signed(), &raw mut limit) } == 0 {
        reserved_range::limit(limit.rlim_cur);
    }
}

/// What this library has besides the program's memory, as a limit counts it. `RLIMIT_AS` counts addresses: those of the
/// room, and what is reserved for the heap's records. Both limits count the pager's tables and the heap of its threads.
fn extra(resource: c_int) -> u64 {
    let room = reserved_range::span().1 as u64;
    let data = room / TABLES_PART + own_heap::SPACE_BYTES as u64;
    let is_addresses = resource == RLIMIT_AS.cast_signed();
    data + if is_addresses { room + ranges_outside_room::reserved_bytes() as u64 } else { 0 }
}

/// A limit that the program sets is for what it uses itself.
fn with_extra(limit: rlimit, extra: u64) -> rlimit {
    let more = |bytes: u64| if bytes == RLIM_INFINITY { bytes } else { bytes.saturating_add(extra) };
    rlimit { rlim_cur: more(limit.rlim_cur), rlim_max: more(limit.rlim_max) }
}

fn without_extra(limit: rlimit, extra: u64) -> rlimit {
    let less = |bytes: u64| if bytes == RLIM_INFINITY { bytes } else { bytes.saturating_sub(extra) };
    rlimit { rlim_cur: less(limit.rlim_cur), rlim_max: less(limit.rlim_max) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn prlimit64(process: pid_t, resource: c_int, new: *const rlimit, old: *mut rlimit) -> c_int {
    // SAFETY: the kernel checks the pointers, which may be invalid.
    let call = |new: *const rlimit, old: *mut rlimit| unsafe {
        libc::syscall(libc::SYS_prlimit64, process, resource, new, old)
    } as c_int;
    let is_own = process == 0 || process == std::process::id().cast_signed();
    // SAFETY: the caller gives null or a limit.
    let too_few = || unsafe { new.as_ref() }.filter(|limit| limit.rlim_cur < FILES_MIN);
    if resource == RLIMIT_NOFILE.cast_signed()
        && is_own
        && growth::has_begun()
        && let Some(limit) = too_few()
    {
        // Without a connection to a lender, remote pages would be lost.
        warn(&format!("RLIMIT_NOFILE cannot be lowered below {FILES_MIN} while the program's memory is paged"));
        if limit.rlim_max < FILES_MIN {
            set_errno(libc::EPERM);
            return -1;
        }
        // A soft limit confines nothing, since the program may raise it again.
        return call(&rlimit { rlim_cur: FILES_MIN, ..*limit }, old);
    }
    let is_for_memory = [RLIMIT_AS, RLIMIT_DATA].map(u32::cast_signed).contains(&resource);
    if !is_for_memory || !reserved_range::is_reserved() {
        return call(new, old);
    }
    let extra = extra(resource);
    // SAFETY: the caller gives null or a limit.
    let wanted = unsafe { new.as_ref() }.map(|limit| with_extra(*limit, extra));
    let mut before = rlimit { rlim_cur: 0, rlim_max: 0 };
    let done = call(wanted.as_ref().map_or(null(), |limit| &raw const *limit), &raw mut before);
    // SAFETY: the caller gives null or a limit.
    if let (0, true, Some(new)) = (done, is_own && resource == RLIMIT_AS.cast_signed(), unsafe { new.as_ref() }) {
        reserved_range::limit(new.rlim_cur);
    }
    // SAFETY: the caller gives null or a place for a limit.
    if let (0, Some(old)) = (done, unsafe { old.as_mut() }) {
        *old = without_extra(before, extra);
    }
    done
}

#[unsafe(no_mangle)]
unsafe extern "C" fn prlimit(process: pid_t, resource: c_int, new: *const rlimit, old: *mut rlimit) -> c_int {
    // SAFETY: the caller's promise.
    unsafe { prlimit64(process, resource, new, old) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn setrlimit(resource: c_int, new: *const rlimit) -> c_int {
    // SAFETY: the caller's promise.
    unsafe { prlimit64(0, resource, new, null_mut()) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn setrlimit64(resource: c_int, new: *const rlimit) -> c_int {
    // SAFETY: the caller's promise.
    unsafe { prlimit64(0, resource, new, null_mut()) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getrlimit(resource: c_int, old: *mut rlimit) -> c_int {
    // SAFETY: the caller's promise.
    unsafe { prlimit64(0, resource, null(), old) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getrlimit64(resource: c_int, old: *mut rlimit) -> c_int {
    // SAFETY: the caller's promise.
    unsafe { prlimit64(0, resource, null(), old) }
}
