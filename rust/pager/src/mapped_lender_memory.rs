//! Parts of a read-only window that are another process's memory, mapped in place of missing pages.
//!
//! A lender on the same machine hands its memory over for reading. Programs that read a sealed region then share one
//! copy, the lender's own, and touch it without a fault. It stays readable if the lender ends.
//!
//! What if the content changes? A region is unsealed only when no program has it attached. A program whose attachment was
//! closed from outside may still have the mapping, so the lender moves to a copy before it accepts a writer.

use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

use weft_sys::memory::Span;
use weft_sys::view;

/// Most parts of one window: a process can have 65 530 mappings.
pub const SHARED_PARTS_MAX: usize = 16_384;

/// A part of the window, and the memory that has its content.
#[derive(Clone, Debug)]
pub struct SharedPart {
    /// Its offset in the region, in whole pages.
    pub offset: u64,
    /// Its length, in whole pages.
    pub len: u64,
    /// The memory.
    pub memory: Arc<OwnedFd>,
    /// The content's offset in it.
    pub memory_offset: u64,
}

/// The shared parts of a mapped window, as offset and memory, ascending.
#[derive(Debug, Default)]
pub(crate) struct SharedParts(Vec<(u64, Span)>);

impl SharedParts {
    /// Maps the parts that lie in the window at `span`. What cannot be mapped is fetched like all other pages.
    pub fn map(span: Span, parts: &[SharedPart]) -> Self {
        let mut mapped: Vec<(u64, Span)> = Vec::with_capacity(parts.len());
        for part in parts.iter().take(SHARED_PARTS_MAX) {
            let inside = span.part(part.offset as usize, part.len as usize);
            if let Some(at) = inside
                && view::replace(at, part.memory.as_fd(), part.memory_offset).is_ok()
            {
                mapped.push((part.offset, at));
            }
        }
        mapped.sort_unstable_by_key(|(offset, _)| *offset);
        Self(mapped)
    }

    /// Each part: its offset in the region, and its memory.
    pub fn iter(&self) -> impl Iterator<Item = (u64, Span)> + '_ {
        self.0.iter().copied()
    }

    /// Their size in bytes.
    pub fn bytes(&self) -> u64 {
        self.0.iter().map(|(_, span)| span.len() as u64).sum()
    }

    /// The memory from `offset` on, as far as it is contiguous, if the offset is in a shared part.
    pub fn at(&self, offset: u64) -> Option<Span> {
        let after = self.0.partition_point(|(start, _)| *start <= offset);
        let (start, span) = self.0[..after].last()?;
        let into = usize::try_from(offset - start).ok().filter(|into| *into < span.len())?;
        span.part(into, span.len() - into)
    }
}
