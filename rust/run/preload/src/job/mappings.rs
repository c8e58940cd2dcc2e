//! The private anonymous mappings that the program has made through this library. Only they are paged.

use std::ops::Range;

use rangemap::RangeMap;

/// What userfaultfd does not report about a mapping.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flags {
    /// Whether it has ever been writable, and so may take memory.
    pub may_have_content: bool,
    /// `MADV_DONTFORK`
    pub is_not_inherited: bool,
    /// `MADV_WIPEONFORK`
    pub is_wiped: bool,
    /// Whether the pager maps the zero page where the program reads what it has never written.
    pub is_read_only: bool,
    /// Whether it is in the heap, and was protected, locked or guarded.
    pub is_altered: bool,
}

impl Flags {
    pub const WRITABLE: Self = Self {
        may_have_content: true,
        is_not_inherited: false,
        is_wiped: false,
        is_read_only: false,
        is_altered: false,
    };

    /// Those that the pager must know: `is_read_only` and `is_wiped`.
    pub fn for_pager(self) -> (bool, bool) {
        (self.is_read_only, self.is_wiped)
    }
}

/// By address.
pub struct Mappings {
    flags: RangeMap<u64, Flags>,
    content_bytes: u64,
}

impl Mappings {
    pub const fn new() -> Self {
        Self { flags: RangeMap::new(), content_bytes: 0 }
    }

    /// The most memory that they can take.
    pub fn content_bytes(&self) -> u64 {
        self.content_bytes
    }

    pub fn has(&self, address: u64) -> bool {
        self.flags.contains_key(&address)
    }

    /// Their parts in a range.
    pub fn within(&self, range: Range<u64>) -> impl DoubleEndedIterator<Item = (Range<u64>, Flags)> {
        let parts = self.flags.overlapping(range.clone());
        let parts = parts.map(move |(each, flags)| (each.start.max(range.start)..each.end.min(range.end), *flags));
        parts.filter(|(part, _)| !part.is_empty())
    }

    /// The parts of a range that are in none.
    pub fn gaps(&self, range: &Range<u64>) -> Vec<Range<u64>> {
        self.flags.gaps(range).collect()
    }

    pub fn all(&self) -> impl DoubleEndedIterator<Item = (Range<u64>, Flags)> {
        self.within(0..u64::MAX)
    }

    pub fn insert(&mut self, range: Range<u64>, flags: Flags) {
        if !range.is_empty() {
            self.remove(range.clone());
            self.content_bytes += content_bytes(&range, flags);
            self.flags.insert(range, flags);
        }
    }

    /// Returns what was there.
    pub fn remove(&mut self, range: Range<u64>) -> Vec<(Range<u64>, Flags)> {
        let parts: Vec<_> = self.within(range).collect();
        for (part, flags) in &parts {
            self.content_bytes -= content_bytes(part, *flags);
            self.flags.remove(part.clone());
        }
        parts
    }
}

fn content_bytes(range: &Range<u64>, flags: Flags) -> u64 {
    if flags.may_have_content { range.end - range.start } else { 0 }
}
