//! Page faults: reads them from the kernel, fetches the missing pages, and installs them.

mod compressed_faults;
pub(crate) mod dispatch;
pub(crate) mod distance;
pub(crate) mod fault_thread;
pub(crate) mod inline_faults;
pub(crate) mod requested_batches;
pub(crate) mod standby;
pub(crate) mod timed_out_lenders;
pub(crate) mod wait;
pub(crate) mod watchdog;
