//! Serves the pages of a program's own memory to the pagers of other programs, as long as this program owns them.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use weft_paging::directory::{Owner, PageDirectory};
use weft_sys::memory::Span;
use weft_sys::pagemap::Pagemap;
use weft_wire::{PAGE_BYTES, Range, Refusal};

use crate::region::pages_of_other_programs::region_id;
use crate::region::pinned_parts::PinnedParts;
use crate::{ClaimedSource, PageState, Pages, Store};

/// How long stopping waits for peers that are still reading.
const READERS_MAX: Duration = Duration::from_secs(2);

/// A node's own window as its server sees it: only pages that this node owns are served.
pub struct ClaimedPages {
    parts: Arc<PinnedParts>,
    memory: Span,
    /// Coherent pages are never pinned.
    is_coherent: bool,
}

impl ClaimedPages {
    /// The directory for a window over `memory`. Pages that already have content are this process's, so that they keep it.
    ///
    /// # Errors
    /// `InvalidInput` unless the memory is whole pages; the kernel's error if they cannot be examined.
    pub fn directory_of(memory: Span) -> io::Result<Arc<PageDirectory>> {
        let (first, bytes) = (memory.base() as u64, memory.len() as u64);
        if first == 0 || bytes == 0 || !first.is_multiple_of(PAGE_BYTES) || !bytes.is_multiple_of(PAGE_BYTES) {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "the memory must be whole pages of 4096 bytes, and not empty",
            ));
        }
        let (directory, pagemap) = (PageDirectory::new(bytes / PAGE_BYTES), Pagemap::open()?);
        memory.clear_marks(&pagemap)?;
        memory.drop_zero_pages(&pagemap)?;
        pagemap.resident(first, first + bytes, |start, end| {
            for page in (start - first) / PAGE_BYTES..(end - first) / PAGE_BYTES {
                directory.touch(page);
            }
        })?;
        Ok(Arc::new(directory))
    }

    /// Serves `memory` as node `node`'s window until [`ClaimedPages::withdraw`]. The caller must keep the memory mapped
    /// until then.
    ///
    /// # Errors
    /// A window of this node is already served.
    pub fn serve(
        store: &Store,
        node: u32,
        memory: Span,
        source: &ClaimedSource,
        is_coherent: bool,
    ) -> Result<(), Refusal> {
        store.serve(&region_id(node), 0, Arc::new(Self { parts: Arc::clone(&source.parts), memory, is_coherent }))?;
        if let Some(extent) = store.find(&region_id(node), 0) {
            let _ = source.parts.extent.set(Arc::downgrade(&extent));
        }
        Ok(())
    }

    /// Stops serving the window, and returns when no request touches it any more.
    pub fn withdraw(store: &Store, node: u32) {
        // First raise the minimum generation above every grant: this waits for requests already admitted, and admits no
        // more.
        store.raise_generation(&region_id(node), u64::MAX, READERS_MAX);
        store.release(&region_id(node), 0);
    }
}

impl Pages for ClaimedPages {
    fn state(&self, page: u64) -> PageState {
        // Reading such a page faults its content in.
        if self.is_coherent || self.parts.directory.is_inherited(page) {
            return PageState::Present;
        }
        match self.parts.directory.entry(page) {
            Owner::Local => PageState::Present,
            Owner::Unknown => PageState::Zero,
            Owner::Remote(_) => PageState::Elsewhere,
        }
    }

    fn span(&self) -> Span {
        self.memory
    }

    fn pinnable_part(&self, part: u64) -> Option<Range> {
        if self.is_coherent { None } else { self.parts.offer(part) }
    }
}
