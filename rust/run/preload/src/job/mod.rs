//! This process as a member of its job.

pub mod mappings;
pub mod pool;
pub mod room;
pub mod state;
pub mod thread_count;
