//! Calls that fetch pages themselves, so that a program gets an error where a touch would raise SIGBUS.

mod closing;
pub(crate) mod idle_channels;
pub(crate) mod pager;
pub(crate) mod prefetch;
pub(crate) mod read_write;
pub(crate) mod running_calls;
mod window_channel;
