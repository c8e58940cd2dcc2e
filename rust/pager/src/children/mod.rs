//! Serves the missing pages of forked children, and keeps them within the budget.

mod child_budget;
mod child_eviction;
pub(crate) mod child_faults;
mod child_link;
mod child_pages;
pub(crate) mod evicting_thread;
pub(crate) mod forked_child;
mod orders;
pub(crate) mod unserved_forks;
