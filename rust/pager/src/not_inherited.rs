//! Refuses the reads of a forked child that may not use its parent's attachment.

use std::sync::Arc;

use weft_page_io::FetchError;
use weft_page_io::page_source::{PageChannel, PageSource, Refusing};

/// The page source of a window that a forked child must not read: a touch ends with an explanation, not with stale
/// bytes.
#[derive(Debug)]
pub struct NotInherited {
    sentence: String,
}

impl NotInherited {
    /// Creates a source that refuses with this reason.
    pub fn new(sentence: String) -> Self {
        Self { sentence }
    }
}

impl PageSource for NotInherited {
    fn channel(&self) -> Box<dyn PageChannel> {
        Refusing::channel(FetchError {
            node: self.home(0).to_string(),
            code: "not_inherited",
            detail: self.sentence.clone(),
            temporary: false,
        })
    }

    fn home(&self, _page: u64) -> Arc<str> {
        "none".into()
    }

    fn run_at(&self, _page: u64) -> u32 {
        1
    }
}
