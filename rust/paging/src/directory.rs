//! Records which node owns each page of one window.
//!
//! The table is this process's own: it has the pages that the process has touched, and the owners that the program has set.
//! If the window is part of a shared range, an [`Authority`] answers for all other pages. The table takes no lock, because
//! fault threads use it.

use std::ops::Range;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use crate::page_bits::runs_in;

/// Pages whose entries are allocated together when the first of them gets an owner: 2 KiB of directory for 2 MiB of
/// window.
const CHUNK_PAGES: u64 = 512;
/// The same for chunks: 12 KiB for 1 GiB.
const GROUP_CHUNKS: u64 = 512;
const GROUP_PAGES: u64 = GROUP_CHUNKS * CHUNK_PAGES;

const UNKNOWN: u32 = 0;
/// The same, except that this process has inherited the page, and its first touch finds the content.
const INHERITED: u32 = 1;
/// This process has touched the page, or the program has set it as the owner.
const TOUCHED: u32 = 2;
const LOCAL: u32 = 3;
/// Node `n` is stored as `n + 4`.
const REMOTE_FIRST: u32 = 4;
/// Largest node number that fits.
const NODE_MAX: u32 = u32::MAX - REMOTE_FIRST;

/// The owner of a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    /// None known to this window: the page was never touched.
    Unknown,
    /// This process.
    Local,
    /// The node with this number; the caller knows which node that is.
    Remote(u32),
}

/// What a directory consults besides its table. Its calls may wait for the network, so fault threads never make them.
pub trait Authority: Send + Sync + std::fmt::Debug {
    /// The owner of a page in the shared range; `None` if there is no range.
    fn get_owner(&self, page: u64) -> Option<Owner>;
    /// Whether a claim in the shared range has succeeded; `None` if there is no range.
    fn claim_page(&self, page: u64) -> Option<bool>;
    /// The program sets the owner of a page. Returns `false` if the table has to record that.
    fn set_owner(&self, page: u64, owner: Owner) -> bool;
}

type Chunk = Box<[AtomicU32]>;
type Group = Box<[OnceLock<Chunk>]>;

/// Maps page numbers to owners, for the pages of one window. It is sparse: unclaimed parts cost 24 bytes for each GiB.
#[derive(Debug)]
pub struct PageDirectory {
    groups: Box<[OnceLock<Group>]>,
    pages: u64,
    known: AtomicU64,
    authority: OnceLock<Box<dyn Authority>>,
}

impl PageDirectory {
    /// A directory for pages `0..pages`, all unknown.
    pub fn new(pages: u64) -> Self {
        let groups = (0..pages.div_ceil(GROUP_PAGES)).map(|_| OnceLock::new()).collect();
        Self { groups, pages, known: AtomicU64::new(0), authority: OnceLock::new() }
    }

    /// Sets the authority, unless there is one.
    pub fn consult(&self, authority: Box<dyn Authority>) {
        let _ = self.authority.set(authority);
    }

    /// The number of pages it covers.
    pub fn pages(&self) -> u64 {
        self.pages
    }

    /// The owner of `page`; unknown for a page outside the window.
    pub fn get_owner(&self, page: u64) -> Owner {
        let authority = self.authority.get().filter(|_| page < self.pages && !self.is_set(page));
        authority.and_then(|authority| authority.get_owner(page)).unwrap_or_else(|| self.entry(page))
    }

    /// Makes a page without an owner local. Returns whether this call did so.
    ///
    /// # Panics
    /// If `page` is outside the window.
    pub fn claim_page(&self, page: u64) -> bool {
        let authority = self.authority.get().filter(|_| page < self.pages && !self.is_set(page));
        authority.and_then(|authority| authority.claim_page(page)).unwrap_or_else(|| self.touch(page))
    }

    /// What the table says of `page`. A page that this process has touched is local, even if it is a copy.
    pub fn entry(&self, page: u64) -> Owner {
        decode(self.load(page))
    }

    /// Whether the program has set the owner of `page`, which overrides the shared range.
    pub fn is_set(&self, page: u64) -> bool {
        self.load(page) > TOUCHED
    }

    /// Records that this process has inherited `page`. It stays unknown until it is touched.
    ///
    /// # Panics
    /// If `page` is outside the window.
    pub fn inherit(&self, page: u64) {
        self.slot(page).fetch_max(INHERITED, Ordering::AcqRel);
    }

    /// Whether this process has inherited `page`, and not touched it yet.
    pub fn is_inherited(&self, page: u64) -> bool {
        self.load(page) == INHERITED
    }

    /// The runs of pages whose entries match, ascending. Unknown pages never do.
    pub fn runs(&self, matches: impl Fn(Owner) -> bool) -> Vec<Range<u64>> {
        let groups = (0..).zip(&self.groups).filter_map(|(index, group)| Some((index * GROUP_CHUNKS, group.get()?)));
        let chunks = groups.flat_map(|(first, group)| (first..).zip(group).filter(|(_, chunk)| chunk.get().is_some()));
        let pages = chunks.flat_map(|(chunk, _)| chunk * CHUNK_PAGES..(chunk + 1) * CHUNK_PAGES);
        runs_in(pages.filter(|page| self.load(*page) >= TOUCHED && matches(self.entry(*page))))
    }

    /// Enters an unknown page as local, in this table only. Returns whether this call did so.
    ///
    /// # Panics
    /// If `page` is outside the window.
    pub fn touch(&self, page: u64) -> bool {
        let claimed = self.slot(page).fetch_max(TOUCHED, Ordering::AcqRel) < TOUCHED;
        if claimed {
            self.known.fetch_add(1, Ordering::Relaxed);
        }
        claimed
    }

    /// Sets the owner of `page`, replacing any previous one.
    ///
    /// # Panics
    /// If `page` is outside the window, or the node's number is one of the four largest 32-bit numbers, or a coherent
    /// range has another owner.
    pub fn set_owner(&self, page: u64, owner: Owner) {
        let authority = self.authority.get().filter(|_| page < self.pages);
        if !authority.is_some_and(|authority| authority.set_owner(page, owner)) {
            self.set_entry(page, owner);
        }
    }

    /// The same, without telling the authority.
    ///
    /// # Panics
    /// As there.
    pub fn set_entry(&self, page: u64, owner: Owner) {
        let before = self.slot(page).swap(encode(owner), Ordering::AcqRel);
        match (before < TOUCHED, owner == Owner::Unknown) {
            (true, false) => drop(self.known.fetch_add(1, Ordering::Relaxed)),
            (false, true) => drop(self.known.fetch_sub(1, Ordering::Relaxed)),
            _ => {}
        }
    }

    /// The number of pages in the table.
    pub fn page_count(&self) -> u64 {
        self.known.load(Ordering::Relaxed)
    }

    fn load(&self, page: u64) -> u32 {
        let group = self.groups.get((page / GROUP_PAGES) as usize).and_then(OnceLock::get);
        let chunk = group.and_then(|group| group[(page / CHUNK_PAGES % GROUP_CHUNKS) as usize].get());
        chunk.map_or(UNKNOWN, |chunk| chunk[(page % CHUNK_PAGES) as usize].load(Ordering::Acquire))
    }

    fn slot(&self, page: u64) -> &AtomicU32 {
        assert!(page < self.pages, "page {page} is outside a window of {} pages", self.pages);
        let group = self.groups[(page / GROUP_PAGES) as usize]
            .get_or_init(|| (0..GROUP_CHUNKS).map(|_| OnceLock::new()).collect());
        let chunk = group[(page / CHUNK_PAGES % GROUP_CHUNKS) as usize]
            .get_or_init(|| (0..CHUNK_PAGES).map(|_| AtomicU32::new(UNKNOWN)).collect());
        &chunk[(page % CHUNK_PAGES) as usize]
    }
}

fn encode(owner: Owner) -> u32 {
    match owner {
        Owner::Unknown => UNKNOWN,
        Owner::Local => LOCAL,
        Owner::Remote(node) => {
            assert!(node <= NODE_MAX, "node number {node} is too large");
            node + REMOTE_FIRST
        }
    }
}

fn decode(raw: u32) -> Owner {
    match raw {
        UNKNOWN | INHERITED => Owner::Unknown,
        TOUCHED | LOCAL => Owner::Local,
        node => Owner::Remote(node - REMOTE_FIRST),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn untouched_page_is_unknown() {
        let directory = PageDirectory::new(1000);
        assert_eq!(directory.get_owner(42), Owner::Unknown);
        assert_eq!(directory.get_owner(5_000_000), Owner::Unknown);
        assert_eq!(directory.page_count(), 0);
    }

    #[test]
    fn only_the_first_touch_claims() {
        let directory = PageDirectory::new(1000);
        assert!(directory.claim_page(42));
        assert!(!directory.claim_page(42));
        assert_eq!(directory.get_owner(42), Owner::Local);
    }

    #[test]
    fn set_owner_replaces_the_owner() {
        let directory = PageDirectory::new(1000);
        directory.claim_page(7);
        directory.set_owner(7, Owner::Remote(3));
        assert_eq!(directory.get_owner(7), Owner::Remote(3));
        assert!(!directory.claim_page(7));
        directory.set_owner(7, Owner::Unknown);
        assert_eq!((directory.get_owner(7), directory.page_count()), (Owner::Unknown, 0));
    }

    #[test]
    fn pages_have_independent_owners() {
        let directory = PageDirectory::new(2000);
        for page in 0..1000 {
            directory.set_owner(page, if page % 2 == 0 { Owner::Local } else { Owner::Remote(page as u32) });
        }
        assert_eq!(directory.page_count(), 1000);
        assert_eq!(directory.get_owner(998), Owner::Local);
        assert_eq!(directory.get_owner(999), Owner::Remote(999));
    }

    #[test]
    fn owners_compare_by_kind_and_node() {
        let owner = Owner::Remote(1);
        let copy = owner;
        assert_eq!(owner, copy);
        assert_ne!(Owner::Remote(1), Owner::Remote(2));
        assert_ne!(Owner::Local, Owner::Unknown);
    }

    #[test]
    fn a_page_is_4096_bytes() {
        assert_eq!(crate::PAGE_BYTES, 4096);
    }

    #[test]
    fn concurrent_touches_claim_once() {
        let directory = PageDirectory::new(512);
        let claims: usize = std::thread::scope(|scope| {
            let threads: Vec<_> =
                (0..4).map(|_| scope.spawn(|| (0..512).filter(|&page| directory.claim_page(page)).count())).collect();
            threads.into_iter().map(|thread| thread.join().expect("no panic")).sum()
        });
        assert_eq!((claims, directory.page_count()), (512, 512));
    }
}
