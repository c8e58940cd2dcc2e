//! The state that the threads of one window share, and the operations that keep it consistent with the address space.

pub(crate) mod arrived_pages;
pub(crate) mod backend;
pub(crate) mod inbox;
pub(crate) mod keeper;
pub(crate) mod kernel_messages;
pub(crate) mod local_memory;
mod lost_marks;
pub(crate) mod restoring;
pub(crate) mod window_state;
pub(crate) mod write_back;
