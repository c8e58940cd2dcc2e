//! Checks for windows over memory of the program's own.

use pyo3::prelude::*;
use weft_paging::directory::PageDirectory;
use weft_transport::NODES_MAX;

use crate::errors;

/// The number of a node of `start_pager`.
pub fn node_number(node_id: &str) -> PyResult<u32> {
    node_id
        .parse()
        .ok()
        .filter(|number| *number < NODES_MAX)
        .ok_or_else(|| errors::argument(&format!("node_id must be a number below {NODES_MAX}, not {node_id:?}")))
}

/// Refuses a page outside the memory.
pub fn check_page(directory: &PageDirectory, page: u64) -> PyResult<()> {
    if page < directory.pages() {
        return Ok(());
    }
    Err(errors::raise("out_of_range", &format!("page {page} is outside a window of {} pages", directory.pages()), &[]))
}
