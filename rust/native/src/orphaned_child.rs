//! Ends the memory of forked children whose parent was killed, for `weft run`.

use std::os::fd::BorrowedFd;

use pyo3::prelude::*;
use weft_pager::HeldChild;

use crate::errors;

/// Makes the pages that are missing in a forked child raise SIGBUS. `descriptor` is the userfaultfd of its memory, which
/// stays the caller's. Returns whether the child still existed.
///
/// On a kernel that cannot do that from outside, this waits until the child has done it and has unregistered `greeting_address`, and
/// otherwise kills `process`.
#[pyfunction]
#[pyo3(signature = (descriptor, address, size_bytes, greeting_address = None, process = None))]
pub fn end_child(
    py: Python<'_>,
    descriptor: i32,
    address: u64,
    size_bytes: u64,
    greeting_address: Option<u64>,
    process: Option<i32>,
) -> PyResult<bool> {
    // SAFETY: the caller keeps it open during the call.
    let held = unsafe { BorrowedFd::borrow_raw(descriptor) }.try_clone_to_owned();
    let held = held.map_err(|error| errors::system("the descriptor could not be used", &error))?;
    let child = HeldChild { address, size_bytes, greeting_address: greeting_address.unwrap_or(address), process };
    Ok(py.detach(|| weft_pager::end_child(held, child)))
}
