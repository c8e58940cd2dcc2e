//! Sends pages home so that local memory stays within its budget.

pub(crate) mod entering;
pub(crate) mod evictor;
mod overflow;
pub(crate) mod pace;
mod rounds;
mod sending;
mod taking_out;
mod tier_shrinking;
mod workers;
mod write_job;
