//! Page faults of a window: connects it to the fault loop, in threads of the pager or in the thread that touched a page.

pub(crate) mod inline_faults;
pub(crate) mod window_faults;
