//! Allocates a pager's remote memory, which consists of temporary regions, in sectors of one page.
//!
//! Sectors come from the emptiest chunk, so that neighbouring pages return in one read. Among equals, the oldest region comes
//! first, so that newer ones drain and can be released.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::PAGE_BYTES;

const CHUNK_SECTORS: u32 = 64;
/// A region is this part of all others. Within the limits, little is reserved in vain, and no region takes long to create.
const REGION_PART: u64 = 4;
const REGION_SECTORS_MIN: u64 = (64 << 20) / PAGE_BYTES;
const REGION_SECTORS_MAX: u64 = (1 << 30) / PAGE_BYTES;
/// Each region has its own lease and connections, so those of a very large program are this part of all others.
const LARGE_REGION_PART: u64 = 16;
const REGION_UNIT_SECTORS: u64 = 1024;

/// A page of remote memory. The numbers of a released region are reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Sector(pub u32);

#[derive(Debug)]
struct Region {
    number: usize,
    references: Vec<u16>,
    /// For each chunk, its free sectors as bits.
    free: Vec<u64>,
    used: u32,
    state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Usable,
    /// None of its sectors is allocated for now.
    Suspended,
    /// A write has failed, and may still arrive. So none of its sectors is allocated again.
    Retired,
}

/// The regions, by their first sectors.
#[derive(Debug, Default)]
pub struct Sectors {
    regions: BTreeMap<u32, Region>,
    /// The count of free sectors and the first sector of each chunk that has any.
    chunks: BTreeSet<(Reverse<u32>, u32)>,
    /// More than so many are never needed, if that is known.
    needed_max: Option<u64>,
}

impl Sectors {
    /// For a pager that never uses more than `count` sectors.
    pub fn at_most(count: u64) -> Self {
        Self { needed_max: Some(count.next_multiple_of(CHUNK_SECTORS.into())), ..Self::default() }
    }

    /// Whether it has that many.
    pub fn is_complete(&self) -> bool {
        self.missing() == 0
    }

    fn missing(&self) -> u64 {
        self.needed_max.map_or(u64::MAX, |needed| needed.saturating_sub(self.capacity()))
    }

    /// Adds a region.
    pub fn add(&mut self, number: usize, size_bytes: u64) {
        let chunks = (size_bytes / PAGE_BYTES) as u32 / CHUNK_SECTORS;
        let len = chunks * CHUNK_SECTORS;
        let ends = self.regions.iter().map(|(first, region)| first + region.references.len() as u32);
        let is_free =
            |first: &u32| first.checked_add(len).is_some_and(|end| self.regions.range(*first..end).count() == 0);
        let Some(first) = [0].into_iter().chain(ends).find(is_free).filter(|_| len > 0) else { return };
        let (references, free) = (vec![0; len as usize], vec![u64::MAX; chunks as usize]);
        self.regions.insert(first, Region { number, references, free, used: 0, state: State::Usable });
        self.chunks.extend((0..chunks).map(|chunk| (Reverse(CHUNK_SECTORS), first + chunk * CHUNK_SECTORS)));
    }

    fn usable(&self) -> impl Iterator<Item = &Region> {
        self.regions.values().filter(|region| region.state == State::Usable)
    }

    /// How many sectors there are, free or not.
    pub fn capacity(&self) -> u64 {
        self.usable().map(|region| region.references.len() as u64).sum()
    }

    /// How many sectors can be allocated.
    pub fn free_count(&self) -> u64 {
        self.usable().map(|region| region.references.len() as u64 - u64::from(region.used)).sum()
    }

    /// How many sectors are in use in the regions with these numbers.
    pub fn used_count(&self, is_counted: impl Fn(usize) -> bool) -> u64 {
        self.regions.values().filter(|region| is_counted(region.number)).map(|region| u64::from(region.used)).sum()
    }

    /// The pages of a region that are in chunks without any reference.
    pub fn empty_runs(&self, number: usize) -> Vec<Range<u64>> {
        let Some(region) = self.regions.values().find(|region| region.number == number) else { return Vec::new() };
        let (mut runs, mut start) = (Vec::new(), 0);
        for chunks in region.free.chunk_by(|one, next| one == next) {
            let end = start + chunks.len() as u64 * u64::from(CHUNK_SECTORS);
            if chunks[0] == u64::MAX {
                runs.push(start..end);
            }
            start = end;
        }
        runs
    }

    /// Allocates `count` sectors with one reference each, or none.
    pub fn allocate(&mut self, count: usize) -> Option<Vec<Sector>> {
        let mut sectors = (self.free_count() >= count as u64).then(|| Vec::with_capacity(count))?;
        while sectors.len() < count {
            let (_, first) = self.chunks.pop_first().expect("free sectors are in chunks");
            let (region, offset) = self.region_of(Sector(first));
            let free = &mut region.free[offset / CHUNK_SECTORS as usize];
            while *free != 0 && sectors.len() < count {
                region.references[offset + free.trailing_zeros() as usize] = 1;
                region.used += 1;
                sectors.push(Sector(first + free.trailing_zeros()));
                *free &= *free - 1;
            }
            if let left @ 1.. = free.count_ones() {
                self.chunks.insert((Reverse(left), first));
            }
        }
        Some(sectors)
    }

    /// Adds a reference.
    pub fn acquire(&mut self, sector: Sector) {
        let (region, offset) = self.region_of(sector);
        assert!(region.references[offset] > 0, "only a holder of a reference can add one");
        region.references[offset] = region.references[offset].checked_add(1).expect("reads in flight are bounded");
    }

    /// Drops a reference.
    pub fn release(&mut self, sector: Sector) {
        let (region, offset) = self.region_of(sector);
        region.references[offset] = region.references[offset].checked_sub(1).expect("a reference is dropped once");
        if region.references[offset] > 0 {
            return;
        }
        region.used -= 1;
        let free = &mut region.free[offset / CHUNK_SECTORS as usize];
        *free |= 1 << (sector.0 % CHUNK_SECTORS);
        let (count, first) = (free.count_ones(), sector.0 / CHUNK_SECTORS * CHUNK_SECTORS);
        if region.state == State::Usable {
            self.chunks.remove(&(Reverse(count - 1), first));
            self.chunks.insert((Reverse(count), first));
        }
    }

    /// The number of a sector's region, and its page there.
    pub fn locate(&self, sector: Sector) -> (usize, u64) {
        let (first, region) = self.regions.range(..=sector.0).next_back().expect("a sector is in a region");
        (region.number, (sector.0 - first).into())
    }

    fn region_of(&mut self, sector: Sector) -> (&mut Region, usize) {
        let (first, region) = self.regions.range_mut(..=sector.0).next_back().expect("a sector is in a region");
        (region, (sector.0 - first) as usize)
    }

    /// Stops allocating from a region for good.
    pub fn retire(&mut self, number: usize) {
        self.set_state(number, State::Retired);
    }

    /// Stops allocating from a region until it is [resumed](Self::resume).
    pub fn suspend(&mut self, number: usize) {
        self.set_state(number, State::Suspended);
    }

    /// Allocates from a suspended region again.
    pub fn resume(&mut self, number: usize) {
        self.set_state(number, State::Usable);
    }

    fn set_state(&mut self, number: usize, state: State) {
        let found = self.regions.iter_mut().find(|(_, region)| region.number == number);
        let Some((&first, region)) = found.filter(|(_, region)| region.state != State::Retired) else { return };
        region.state = state;
        for (index, free) in (0..).zip(&region.free) {
            let chunk = (Reverse(free.count_ones()), first + index * CHUNK_SECTORS);
            if state == State::Usable && *free != 0 {
                self.chunks.insert(chunk);
            } else {
                self.chunks.remove(&chunk);
            }
        }
    }

    /// The size of the region to add next, once less than half of that is free.
    pub fn wanted_bytes(&self) -> Option<u64> {
        let sectors = next_region_sectors(self.capacity());
        (self.free_count() < sectors / 2 && !self.is_complete()).then(|| sectors.min(self.missing()) * PAGE_BYTES)
    }

    /// Whether copies of resident pages may keep their sectors. They save writes, but must not cause a request that reserves more than
    /// twice the `needed` sectors.
    pub fn has_space_for_copies(&self, needed: u64) -> bool {
        let (capacity, next) = (self.capacity(), next_region_sectors(self.capacity()));
        capacity + next <= 2 * needed || self.free_count() > next / 2 + next / 8
    }

    /// Removes an empty region that would not be wanted again soon, and returns its number. Region 0 stays, because the job
    /// reports its use with the oldest lease.
    pub fn remove_surplus(&mut self) -> Option<usize> {
        let (free, capacity) = (self.free_count(), self.capacity());
        let is_surplus = |len: u64| free - len >= next_region_sectors(capacity - len) * 3 / 4;
        let (&first, &Region { number, .. }) = self.regions.iter().rev().find(|(_, region)| {
            let is_unwanted = || match region.state {
                State::Usable => is_surplus(region.references.len() as u64),
                State::Suspended => false,
                State::Retired => true,
            };
            region.used == 0 && region.number != 0 && is_unwanted()
        })?;
        self.retire(number);
        self.regions.remove(&first);
        Some(number)
    }
}

/// The size of the region that follows others of this capacity.
fn next_region_sectors(capacity: u64) -> u64 {
    let sectors = (capacity / REGION_PART).clamp(REGION_SECTORS_MIN, REGION_SECTORS_MAX);
    sectors.max(capacity / LARGE_REGION_PART).next_multiple_of(REGION_UNIT_SECTORS)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled(count: usize) -> (Sectors, Vec<Sector>) {
        let (mut sectors, mut taken) = (Sectors::default(), Vec::new());
        while taken.len() < count {
            if let Some(size_bytes) = sectors.wanted_bytes() {
                sectors.add(sectors.regions.len(), size_bytes);
                assert_eq!(sectors.remove_surplus(), None);
            }
            taken.extend(sectors.allocate(64).unwrap());
        }
        (sectors, taken)
    }

    #[test]
    fn freed_regions_are_released_and_not_wanted_again() {
        let (mut sectors, taken) = filled(200_000);
        taken.into_iter().skip(10).for_each(|sector| sectors.release(sector));
        while sectors.remove_surplus().is_some() {}
        assert_eq!((sectors.capacity(), sectors.wanted_bytes()), (next_region_sectors(0), None));
    }

    #[test]
    fn regions_are_few_and_reserve_little_in_vain() {
        let (mut capacity, mut regions) = (0, 0);
        while capacity < (1 << 40) / PAGE_BYTES {
            let next = next_region_sectors(capacity);
            assert!(next <= REGION_SECTORS_MAX.max(capacity / 15), "{next} after {capacity}");
            (capacity, regions) = (capacity + next, regions + 1);
        }
        assert!(regions < 100, "{regions} regions for 1 TiB");
    }

    #[test]
    fn no_more_is_wanted_than_can_be_used() {
        let mut sectors = Sectors::at_most(100);
        assert_eq!(sectors.wanted_bytes(), Some(128 * PAGE_BYTES));
        sectors.add(0, 128 * PAGE_BYTES);
        assert!(sectors.allocate(100).is_some());
        assert_eq!(sectors.wanted_bytes(), None);
    }

    #[test]
    fn suspended_region_offers_its_free_sectors_again_unless_it_was_retired() {
        let (mut sectors, taken) = filled(128);
        let capacity = sectors.capacity();
        sectors.suspend(0);
        sectors.release(taken[3]);
        assert_eq!((sectors.allocate(1), sectors.wanted_bytes().is_some()), (None, true));
        sectors.resume(0);
        let rest = sectors.allocate(capacity as usize - 127).unwrap();
        assert_eq!(rest.iter().filter(|sector| taken.contains(sector)).collect::<Vec<_>>(), [&taken[3]]);
        sectors.release(taken[4]);
        sectors.retire(0);
        sectors.suspend(0);
        sectors.resume(0);
        assert_eq!(sectors.allocate(1), None);
    }

    #[test]
    fn empty_runs_have_no_sector_in_use() {
        let (mut sectors, taken) = filled(256);
        taken.into_iter().filter(|sector| ![70, 255].contains(&sector.0)).for_each(|sector| sectors.release(sector));
        assert_eq!(sectors.empty_runs(0), [0..64, 128..192, 256..sectors.capacity()]);
    }

    #[test]
    fn copies_do_not_double_the_capacity() {
        let needed = 27_000;
        let (mut sectors, _) = filled(needed);
        while sectors.has_space_for_copies(needed as u64) {
            sectors.allocate(64).unwrap();
            if let Some(size_bytes) = sectors.wanted_bytes() {
                sectors.add(sectors.regions.len(), size_bytes);
            }
        }
        assert!((needed as u64 * 3 / 2..=needed as u64 * 2).contains(&sectors.capacity()));
    }

    #[test]
    fn retired_region_is_not_allocated_from() {
        let (mut sectors, taken) = filled(64);
        sectors.retire(0);
        taken.into_iter().for_each(|sector| sectors.release(sector));
        assert_eq!(sectors.allocate(1), None);
        sectors.add(1, 1 << 20);
        let sector = sectors.allocate(1).unwrap()[0];
        assert_eq!(sectors.locate(sector), (1, 0));
    }
}
