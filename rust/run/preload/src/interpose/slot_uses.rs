//! Finds the slots that an object only calls through, although they could give it a function's address.
//!
//! Code that was built with `-fno-plt`, as many builds of Python are, calls through such slots. Replacing one that is
//! also read would change a function's address, which a program may compare with that from another object.

use std::ops::Range;

use weft_sys::loaded_objects::Object;
use weft_sys::memory::{PAGE_BYTES, Span};

/// The search reads all of the code, which delays the program.
const CODE_BYTES_MAX: usize = 16 << 20;
/// These go through an address relative to the next instruction.
const CALL: [u8; 2] = [0xff, 0x15];
const JUMP: [u8; 2] = [0xff, 0x25];

/// Those of these slots to which the object's code refers only in calls. Any bytes that could be another reference count as one.
pub fn only_called(object: &Object, slots: &[usize]) -> Vec<usize> {
    let is_small = || object.code().map(|segment| segment.len()).sum::<usize>() <= CODE_BYTES_MAX;
    if slots.is_empty() || !is_small() || !object.code().all(is_readable) {
        return Vec::new();
    }
    let (mut called, mut read) = (Vec::new(), Vec::new());
    for segment in object.code() {
        // SAFETY: the segment is readable, and the process has no other thread.
        let code = unsafe { std::slice::from_raw_parts(segment.start as *const u8, segment.len()) };
        for_each_reference(code, slots, |slot, opcode| match opcode {
            CALL => called.push(slot),
            // A jump alone may be the linker's stub for code of the large model, whose reads this cannot see.
            JUMP => {}
            _ => read.push(slot),
        });
    }
    slots.iter().copied().filter(|slot| called.contains(slot) && !read.contains(slot)).collect()
}

fn is_relative(mod_rm: u8) -> bool {
    mod_rm & 0b1100_0111 == 0b0000_0101
}

/// The linker or the program may have made code executable only.
fn is_readable(segment: Range<usize>) -> bool {
    let pages = segment.start / PAGE_BYTES * PAGE_BYTES..segment.end.next_multiple_of(PAGE_BYTES);
    // SAFETY: only the kernel uses the span, and checks its addresses.
    unsafe { Span::from_raw(pages.start as *mut u8, pages.len()) }.fault_in().is_ok()
}

/// Calls `visit` with each slot that a relative operand points to, and with its opcode and ModR/M byte.
fn for_each_reference(code: &[u8], slots: &[usize], mut visit: impl FnMut(usize, [u8; 2])) {
    let Some((&lowest, &highest)) = slots.iter().min().zip(slots.iter().max()) else { return };
    for bytes @ [first, second, displacement @ ..] in code.array_windows::<6>() {
        let next = bytes.as_ptr_range().end as usize;
        let target = next.wrapping_add_signed(i32::from_le_bytes(*displacement) as isize);
        if target.wrapping_sub(lowest) <= highest - lowest && is_relative(*second) && slots.contains(&target) {
            visit(target, [*first, *second]);
        }
    }
}
