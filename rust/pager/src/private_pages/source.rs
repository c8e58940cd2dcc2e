//! The page source of a private window.

use std::sync::Arc;

use weft_page_io::page_source::{PageChannel, PageSource};

use crate::private_pages::fetching::PrivateChannel;
use crate::private_pages::space_on_lenders::PrivatePages;

/// Fetches each page from where it is.
pub struct PrivateSource(pub Arc<PrivatePages>);

impl PageSource for PrivateSource {
    fn channel(&self) -> Box<dyn PageChannel> {
        Box::new(PrivateChannel::new(Arc::clone(&self.0)))
    }

    fn home(&self, page: u64) -> Arc<str> {
        self.0.home(page)
    }

    /// A node that refuses some pages of a round fails all of it, because a round is stored as a whole.
    fn is_home(&self, _page: u64, _node: &str) -> bool {
        true
    }

    fn run_at(&self, page: u64) -> u32 {
        self.0.run_at(page)
    }

    fn dropped(&self, first: u64, end: u64) {
        self.0.forget(first, end);
    }
}
