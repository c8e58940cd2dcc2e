//! Serves the missing pages of forked children.

pub(crate) mod child_faults;
pub(crate) mod forked_child;
