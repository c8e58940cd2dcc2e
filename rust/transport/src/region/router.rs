//! How a page channel finds the lenders of a page.

use std::time::Duration;

use weft_page_io::FetchError;

/// Where pages are stored: an extent, by its index in [`crate::region::homes::Homes::extents`], and the
/// offset in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Location {
    /// The extent.
    pub extent: usize,
    /// Byte offset of the first page in it.
    pub offset: u64,
    /// How many pages are contiguous there, including the first.
    pub pages: u64,
}

/// Tells where a page is stored.
pub trait Router: Send + Sync {
    /// The location of `page`.
    ///
    /// # Errors
    /// No lender is known to hold it.
    fn locate(&self, page: u64) -> Result<Location, FetchError>;

    /// How many lenders can be asked for the page.
    fn replicas(&self, _page: u64) -> usize {
        1
    }

    /// Records that `page` was read. `took` is `None` if another request was ahead of it on the connection, because the
    /// time then includes that request's.
    fn note_read(&self, _page: u64, _took: Option<Duration>) {}

    /// Notes that every lender of a page has failed, so that the program looks for a newer layout. Returns whether there
    /// is one.
    fn look_for_newer(&self) -> bool {
        false
    }

    /// Makes `locate` return another location than `extent` from now on, if the page has another.
    fn avoid(&self, _page: u64, _extent: usize) {}
}
