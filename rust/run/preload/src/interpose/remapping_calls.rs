//! `mremap`. The kernel performs it, and this records the result.

use std::ffi::{c_int, c_void};
use std::ops::Range;

use libc::{MAP_FAILED, MREMAP_DONTUNMAP, MREMAP_FIXED, size_t};
use weft_sys::memory::PAGE_BYTES;

use super::mapping_calls::{access, pages_at};
use crate::job::state::{Access, Process};
use crate::runtime::releasing_calls::functions;
use crate::runtime::{kernel_maps, own_mappings};
use crate::tracking;

/// Declared with `...` in C; the last argument counts only with `MREMAP_FIXED`.
#[unsafe(no_mangle)]
unsafe extern "C" fn mremap(at: *mut c_void, from: size_t, to: size_t, flags: c_int, new: *mut c_void) -> *mut c_void {
    // SAFETY: the caller's promise.
    unsafe { remap(at, from, to, flags, new) }
}

/// As `mremap`.
///
/// # Safety
/// As in C.
pub unsafe fn remap(at: *mut c_void, from: size_t, to: size_t, flags: c_int, new: *mut c_void) -> *mut c_void {
    let new = if flags & MREMAP_FIXED == 0 { std::ptr::null_mut() } else { new };
    let access = access(Access::exclusive);
    // Linux 5.10 reports a move that also shrinks with its old length. So that is a move, and then an unmapping.
    let (source, kept, target) = (pages_at(at, from), pages_at(at, to), pages_at(new, to));
    let shrinks = flags == libc::MREMAP_MAYMOVE | MREMAP_FIXED
        && !kept.is_empty()
        && kept.end < source.end
        && (target.end <= source.start || source.end <= target.start);
    // SAFETY: the caller's promise.
    let moved = unsafe { (functions().mremap)(at, if shrinks { to } else { from }, to, flags, new) };
    let only_moves = flags == libc::MREMAP_MAYMOVE | MREMAP_FIXED && kept == source;
    if let Some(access) = access.as_ref().filter(|_| moved == MAP_FAILED && only_moves)
        && std::io::Error::last_os_error().raw_os_error() == Some(libc::EFAULT)
        && let Some(parts) = access.process(|process| movable_parts(process, &source))
    {
        // SAFETY: they are the parts of the caller's range.
        let move_part = |part: Range<u64>| unsafe {
            let (len, new) =
                ((part.end - part.start) as usize, new.wrapping_byte_add((part.start - source.start) as usize));
            mremap(part.start as *mut c_void, len, len, flags, new) != MAP_FAILED
        };
        return if parts.into_iter().all(move_part) { new } else { MAP_FAILED };
    }
    if shrinks && moved != MAP_FAILED {
        // SAFETY: the caller has given up this part.
        unsafe { (functions().munmap)(kept.end as *mut c_void, (source.end - kept.end) as usize) };
    }
    if let Some(access) = access.filter(|_| moved != MAP_FAILED) {
        access.process(|process| {
            let (target, mut parts) =
                (pages_at(moved, to), process.mappings.within(source.clone()).collect::<Vec<_>>());
            let shifted = |address: u64| target.start + (address - source.start);
            parts.iter_mut().for_each(|(part, _)| *part = shifted(part.start)..shifted(part.end).min(target.end));
            // A mapping that changes its size is one for the kernel, although only parts of it may be known.
            if let Some(&(_, flags)) =
                parts.iter().max_by_key(|(_, flags)| flags.may_have_content).filter(|_| kept != source)
            {
                parts = vec![(target.clone(), flags)];
            }
            [&source, &target].into_iter().for_each(|range| _ = tracking::note_alteration(range));
            process.mappings.remove(if flags & MREMAP_DONTUNMAP == 0 { source.clone() } else { 0..0 });
            process.mappings.remove(target);
            parts.into_iter().for_each(|(part, flags)| tracking::add_moved(process, part, flags));
        });
    }
    moved
}

/// The mappings in a range, if the kernel has refused to move them together only because one is paged.
fn movable_parts(process: &Process, range: &Range<u64>) -> Option<Vec<Range<u64>>> {
    process.mappings.within(range.clone()).next().filter(|_| process.is_paged())?;
    // The kernel has moved the mappings before the first paged one already.
    Some(kernel_maps::within(range)).filter(|parts| parts.first().is_some_and(|it| it != range) && moves_several())
}

/// Whether the kernel moves several mappings with one call, as Linux 6.17 does.
fn moves_several() -> bool {
    let Some(at) = own_mappings::reserve(4 * PAGE_BYTES) else { return false };
    let (len, flags) = (2 * PAGE_BYTES, libc::MREMAP_MAYMOVE | MREMAP_FIXED);
    // SAFETY: both halves are this function's.
    let is_moved = own_mappings::open(at, PAGE_BYTES)
        && unsafe { own_mappings::mremap(at.cast(), len, len, flags, at.add(len).cast()) } != MAP_FAILED;
    own_mappings::unmap(at, 4 * PAGE_BYTES);
    is_moved
}
