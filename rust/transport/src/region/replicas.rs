//! Finds the lenders of a region's pages, also while the coordinator moves extents.
//!
//! An extent may have several replicas. A read asks one of them, and another if the first fails or is slow; later reads
//! then ask that other one first. Writes go to all replicas, and also to copies that are still being filled.
//!
//! The coordinator moves extents while programs use them. Each layout is a [`Placement`] of its own; a request uses the
//! newest one, and a placement that no request uses any more is dropped.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, RwLock};
use std::time::Duration;

use smallvec::SmallVec;
use weft_page_io::FetchError;
use weft_paging::stripes_and_bands::{Layout, Location as ByteLocation};
use weft_sys::lock::RwLockExt;
use weft_wire::PAGE_BYTES;

use crate::region::heat::ExtentHeat;
use crate::region::homes::Homes;
use crate::region::router::{Location, Router};

/// The lenders of one extent, each with its incarnation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExtentLenders {
    /// Those that have its content.
    pub replicas: Vec<(String, u64)>,
    /// Those to which it is being copied. They accept writes, but do not answer reads yet.
    pub copies: Vec<(String, u64)>,
}

impl ExtentLenders {
    /// An extent with a single replica.
    pub fn single(lender: impl Into<String>, incarnation: u64) -> Self {
        Self { replicas: vec![(lender.into(), incarnation)], copies: Vec::new() }
    }
}

/// The homes of one extent, by their numbers.
#[derive(Clone, Copy)]
pub(crate) struct ExtentHomes<'a> {
    pub all: &'a [usize],
    pub replicas: &'a [usize],
    pub copies: &'a [usize],
}

/// Finds the homes of pages in one layout.
pub(crate) struct RegionRouter {
    layout: Layout,
    /// For each extent, the numbers of its homes. Those that can be read come first.
    homes: Vec<Vec<usize>>,
    /// For each extent, how many of its homes can be read.
    readable: Vec<usize>,
    /// For each extent, a counter whose remainder says which of these is asked first.
    first: Vec<AtomicU32>,
    heat: Arc<[ExtentHeat]>,
    /// Whether every known lender of some page has failed since that was last asked.
    is_failing: AtomicBool,
    /// Whether there is a newer layout.
    is_outdated: AtomicBool,
}

impl RegionRouter {
    pub fn new(layout: Layout, homes: Vec<Vec<usize>>, readable: Vec<usize>, heat: Arc<[ExtentHeat]>) -> Self {
        let first = readable.iter().map(|_| AtomicU32::new(0)).collect();
        let (is_failing, is_outdated) = (AtomicBool::new(false), AtomicBool::new(false));
        Self { layout, homes, readable, first, heat, is_failing, is_outdated }
    }

    /// Whether every known lender of some page has failed since the last call.
    pub fn take_failing(&self) -> bool {
        self.is_failing.swap(false, Ordering::Relaxed)
    }

    /// Whether an extent has several homes.
    fn is_replicated(&self) -> bool {
        self.homes.iter().any(|homes| homes.len() > 1)
    }

    /// The extent of `page`, the offset in it, and how many pages are contiguous there.
    fn extent_range(&self, page: u64) -> Option<(usize, u64, u64)> {
        let location = self.layout.locate(page.checked_mul(PAGE_BYTES)?)?;
        Some((location.extent as usize, location.offset, location.contiguous / PAGE_BYTES))
    }

    /// Where the region's byte `offset` is in its extent.
    pub fn locate_byte(&self, offset: u64) -> Option<ByteLocation> {
        self.layout.locate(offset)
    }

    pub fn extent_count(&self) -> usize {
        self.homes.len()
    }

    pub fn homes_of(&self, extent: usize) -> ExtentHomes<'_> {
        let all = &self.homes[extent];
        let (replicas, copies) = all.split_at(self.readable[extent]);
        ExtentHomes { all, replicas, copies }
    }

    /// The replicas of an extent, from the one that is asked first.
    pub fn replicas_in_turn(&self, extent: usize) -> SmallVec<usize, 2> {
        let mut replicas = SmallVec::from(self.homes_of(extent).replicas);
        replicas.rotate_left(self.first[extent].load(Ordering::Relaxed) as usize % self.readable[extent].max(1));
        replicas
    }

    /// Has another replica of an extent asked first, if `home` is the first now.
    pub fn avoid_home(&self, extent: usize, home: usize) {
        // Only the first of several threads that met the failure moves on.
        let turn = self.first[extent].load(Ordering::Relaxed);
        let count = self.readable[extent].max(1);
        if self.homes[extent].get(turn as usize % count) == Some(&home) {
            let next = turn.wrapping_add(1);
            let _ = self.first[extent].compare_exchange(turn, next, Ordering::Relaxed, Ordering::Relaxed);
        }
    }

    /// How many pages from `page` on are contiguous in one extent.
    pub fn contiguous(&self, page: u64) -> u64 {
        self.extent_range(page).map_or(1, |(_, _, pages)| pages)
    }

    /// The homes of each extent that can be read.
    pub fn readable(&self) -> impl Iterator<Item = &[usize]> + Clone {
        self.homes.iter().zip(&self.readable).map(|(homes, count)| &homes[..*count])
    }

    /// The homes to which extents are being copied.
    pub fn copies(&self) -> impl Iterator<Item = usize> + '_ {
        self.homes.iter().zip(&self.readable).flat_map(|(homes, readable)| homes[*readable..].iter().copied())
    }

    /// Every home of `page`: replicas, then copies.
    pub fn all(&self, page: u64) -> impl Iterator<Item = Location> + '_ {
        self.extent_range(page).into_iter().flat_map(|(extent, offset, pages)| {
            self.homes[extent].iter().map(move |home| Location { extent: *home, offset, pages })
        })
    }
}

impl Router for RegionRouter {
    fn locate(&self, page: u64) -> Result<Location, FetchError> {
        let found = self.extent_range(page).and_then(|(extent, offset, pages)| {
            let turn = self.first[extent].load(Ordering::Relaxed) as usize % self.readable[extent].max(1);
            Some(Location { extent: *self.homes[extent][..self.readable[extent]].get(turn)?, offset, pages })
        });
        found.ok_or_else(|| FetchError {
            node: String::new(),
            code: "out_of_range",
            detail: format!("page {page} is outside the region"),
            temporary: false,
        })
    }

    fn note_read(&self, page: u64, took: Option<Duration>) {
        if let Some(heat) = self.extent_range(page).and_then(|(extent, _, _)| self.heat.get(extent)) {
            heat.note(took);
        }
    }

    fn replicas(&self, page: u64) -> usize {
        self.extent_range(page).map_or(1, |(extent, _, _)| self.readable[extent])
    }

    fn look_for_newer(&self) -> bool {
        self.is_failing.store(true, Ordering::Relaxed);
        self.is_outdated.load(Ordering::Acquire)
    }

    fn avoid(&self, page: u64, home: usize) {
        let Some((extent, _, _)) = self.extent_range(page) else { return };
        self.avoid_home(extent, home);
    }
}

/// One layout of a region, with its lenders.
pub(crate) struct Placement {
    pub homes: Arc<Homes>,
    pub router: Arc<RegionRouter>,
    /// Channels and sinks with requests outstanding in this layout.
    busy: AtomicUsize,
}

impl Placement {
    pub fn new(homes: Arc<Homes>, router: Arc<RegionRouter>) -> Self {
        Self { homes, router, busy: AtomicUsize::new(0) }
    }
}

/// The current placement, and earlier ones that are still in use.
pub(crate) struct Placements {
    current: RwLock<Arc<Placement>>,
    earlier: RwLock<Vec<Arc<Placement>>>,
    /// Whether an extent ever had several homes, so that the coordinator replaces lenders that end.
    pub is_replicated: AtomicBool,
    /// Whether the next flush is to end at every replica, also where it has written nothing.
    pub commits_everywhere: AtomicBool,
}

impl Placements {
    pub fn new(first: Placement) -> Self {
        let is_replicated = AtomicBool::new(first.router.is_replicated());
        Self {
            current: RwLock::new(Arc::new(first)),
            earlier: RwLock::default(),
            is_replicated,
            commits_everywhere: AtomicBool::new(false),
        }
    }

    pub fn current(&self) -> Arc<Placement> {
        Arc::clone(&self.current.read_unpoisoned())
    }

    /// Makes `next` the current placement.
    pub fn replace(&self, next: Placement) {
        self.is_replicated.fetch_or(next.router.is_replicated(), Ordering::Relaxed);
        let before = std::mem::replace(&mut *self.current.write_unpoisoned(), Arc::new(next));
        before.router.is_outdated.store(true, Ordering::Release);
        self.earlier.write_unpoisoned().push(before);
    }

    /// Whether every request goes to the current placement.
    pub fn is_settled(&self) -> bool {
        let mut earlier = self.earlier.write_unpoisoned();
        earlier.retain(|placement| placement.busy.load(Ordering::SeqCst) > 0);
        earlier.is_empty()
    }

    /// Begins to use the current placement. A thread that read it just before it was replaced tries again.
    pub fn enter(&self) -> InUse {
        loop {
            let placement = self.current();
            placement.busy.fetch_add(1, Ordering::SeqCst);
            let entered = InUse(placement);
            if Arc::ptr_eq(&entered.0, &self.current()) {
                return entered;
            }
        }
    }
}

/// A placement with requests outstanding.
pub(crate) struct InUse(pub Arc<Placement>);

impl Drop for InUse {
    fn drop(&mut self) {
        self.0.busy.fetch_sub(1, Ordering::SeqCst);
    }
}
