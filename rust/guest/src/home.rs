//! Where the pages of a guest are while they are not in its memory.

use std::sync::Arc;
use std::time::Instant;

use weft_page_io::page_source::PageChannel;
use weft_pager::{Pager, PagerError};

/// Keeps the pages that are not in the guest's memory.
pub trait Home: Send + Sync {
    /// Opens a channel that reads any run of pages.
    fn channel(&self) -> Box<dyn PageChannel>;

    /// Writes whole pages.
    ///
    /// # Errors
    /// There was no capacity for them by the deadline.
    fn write(&self, offset: u64, pages: &[u8], deadline: Instant) -> Result<(), PagerError>;
}

impl Home for Arc<Pager> {
    fn channel(&self) -> Box<dyn PageChannel> {
        Pager::channel(self)
    }

    fn write(&self, offset: u64, pages: &[u8], deadline: Instant) -> Result<(), PagerError> {
        Pager::write(self, offset, pages, deadline)
    }
}
