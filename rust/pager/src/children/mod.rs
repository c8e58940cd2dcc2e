//! Serves the missing pages of forked children, and keeps them within the budget.

mod child_budget;
mod child_eviction;
mod child_faults;
mod child_files;
mod child_link;
mod child_pages;
mod evicting_thread;
pub(crate) mod forked_child;
mod hand_over;
pub(crate) mod inherited_memory;
pub(crate) mod lost_children;
pub(crate) mod newborn;
pub(crate) mod orders;
pub(crate) mod parent_link;
