//! Ends the memory of forked children whose parent was killed, for `weft run`.

use std::os::fd::BorrowedFd;

use pyo3::prelude::*;

use crate::errors;

/// Makes the pages that are missing in a forked child raise SIGBUS. `descriptor` is the userfaultfd of its memory, which
/// stays the caller's. Returns whether the child still existed.
#[pyfunction]
pub fn end_child(py: Python<'_>, descriptor: i32, address: u64, size_bytes: u64) -> PyResult<bool> {
    // SAFETY: the caller keeps it open during the call.
    let held = unsafe { BorrowedFd::borrow_raw(descriptor) }.try_clone_to_owned();
    let held = held.map_err(|error| errors::system("the descriptor could not be used", &error))?;
    Ok(py.detach(|| weft_pager::end_child(held, address, size_bytes)))
}
