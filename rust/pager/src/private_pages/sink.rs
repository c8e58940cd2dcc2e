//! Where a window's changed pages are written. Only a private window can run out of capacity.

use std::sync::Arc;
use std::time::Instant;

use weft_page_io::Dialers;
use weft_page_io::page_source::PageSink;

use crate::private_pages::storing::PrivateSink;

pub(crate) enum Sink {
    /// The home nodes of an exclusive window.
    Homes(Box<dyn PageSink>),
    Private(PrivateSink),
}

impl Sink {
    pub fn writer(&mut self) -> &mut dyn PageSink {
        match self {
            Self::Homes(sink) => sink.as_mut(),
            Self::Private(sink) => sink,
        }
    }

    pub fn private(&self) -> Option<&PrivateSink> {
        if let Self::Private(sink) = self { Some(sink) } else { None }
    }

    /// Whether there is capacity for changed pages.
    pub fn takes_pages(&self) -> bool {
        self.private().is_none_or(|sink| sink.0.has_capacity())
    }

    /// How many pages there is capacity for, while it [takes any](Self::takes_pages).
    pub fn capacity_pages(&self) -> u64 {
        self.private().map_or(u64::MAX, |sink| sink.0.capacity_pages())
    }

    /// Why more capacity was last refused, for people. Pages should then be written compressed.
    pub fn refusal(&self) -> Option<String> {
        self.private()?.0.refusal()
    }

    /// If capacity runs out, frees some by compressing pages. Returns whether there was work to do; `None` if it failed.
    pub fn repack(&self, dialers: &Arc<Dialers>, deadline: Instant) -> Option<bool> {
        let short = self.private().filter(|sink| sink.0.refusal().is_some() && sink.0.is_nearly_full());
        short.map_or(Some(false), |sink| sink.repack_some(dialers, deadline))
    }

    /// Changed pages may need capacity soon: asks for it, if there is none, and does not wait.
    pub fn ask_for_capacity(&self) {
        if let Some(sink) = self.private().filter(|sink| !sink.0.has_capacity()) {
            sink.0.ask();
        }
    }

    /// Changed pages had to stay: waits a moment for capacity, if there was none, and returns whether there is some now.
    pub fn await_capacity(&self) -> bool {
        self.private().is_some_and(|sink| sink.0.await_capacity())
    }
}
