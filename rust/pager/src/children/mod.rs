//! Serves the missing pages of forked children.

pub(crate) mod forked_child;
