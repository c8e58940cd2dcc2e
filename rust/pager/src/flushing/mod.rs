//! Sends written pages back to their lenders, and finds out which were written.

mod compared_copies;
pub(crate) mod flush;
pub(crate) mod still_pinned;
pub(crate) mod writes_past_memory;
