//! Writes modified pages back to the lenders of a region.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use weft_page_io::FetchError;
use weft_page_io::page_source::PageSink;
use weft_sys::clock::halfway;
use weft_sys::memory::Span;
use weft_wire::{PAGE_BYTES, Range};

use crate::LenderError;
use crate::region::batch::Batch;
use crate::region::client::RegionClient;
use crate::region::keep_old_content::UnflushedWrites;
use crate::region::replicas::{InUse, Placement, Placements};
use crate::region::requests::{Division, Gatherer, Operation};

/// Writes pages to all their lenders at once. It starts no thread, because a pager's threads use it.
pub struct RegionSink {
    placements: Arc<Placements>,
    client: RegionClient,
    unflushed: UnflushedWrites,
}

impl RegionSink {
    pub(crate) fn new(placements: Arc<Placements>) -> Self {
        let client = RegionClient::without_threads(&placements.current().homes);
        Self { placements, client, unflushed: UnflushedWrites::default() }
    }

    /// Begins an operation, in the newest layout.
    fn enter(&mut self) -> InUse {
        let in_use = self.placements.enter();
        self.client.set_homes(&in_use.0.homes);
        in_use
    }

    /// Writes to every home that has memory for the extent, after `tell` has told the lenders. Those that could not be told
    /// get nothing.
    ///
    /// A node that is to make a copy may still be reserving its memory. It fetches the content afterwards, from a replica
    /// that has these writes.
    fn write_everywhere(
        &mut self,
        writes: &[(u64, Span)],
        deadline: Instant,
        tell: impl Fn(&mut Self, &[Batch]) -> Result<(), Vec<LenderError>>,
    ) -> Result<(), Vec<FetchError>> {
        let in_use = self.enter();
        let Placement { homes, router, .. } = &*in_use.0;
        let division = self.client.division(writes.iter().map(|(_, memory)| memory.len() as u64).sum());
        loop {
            let mut batches = batches_of(&in_use.0, writes, division)?;
            let is_written = |copy: &usize| batches.iter().any(|batch| batch.homes[0] == *copy);
            let mut without_memory: BTreeSet<usize> = router.copies().filter(is_written).collect();
            without_memory.retain(|copy| matches!(self.client.has_memory(*copy, halfway(deadline)), Ok(false)));
            batches.retain(|batch| !without_memory.contains(&batch.homes[0]));
            let mut errors = tell(self, &batches).err().unwrap_or_default();
            batches.retain(|batch| errors.iter().all(|error| *error.node != *homes.name_of(batch.homes[0])));
            errors.extend(self.client.run_until(&mut batches, deadline));
            if !errors.is_empty() {
                return Err(converted(errors));
            }
            // One that has its memory by now may be fetching content from before these writes.
            if without_memory.iter().all(|copy| matches!(self.client.has_memory(*copy, deadline), Ok(false))) {
                return Ok(());
            }
        }
    }
}

impl PageSink for RegionSink {
    fn write(&mut self, writes: &[(u64, Span)], deadline: Instant) -> Result<(), Vec<FetchError>> {
        self.write_everywhere(writes, deadline, |sink, batches| {
            // A single page arrives whole or not at all, so its lender need not know of the flush, if there is nothing
            // else to flush. Two replicas of the page need to, because only one of them may get it.
            if batches.iter().map(Batch::bytes).sum::<u64>() <= PAGE_BYTES && sink.unflushed.is_empty() {
                return Ok(());
            }
            sink.unflushed.begin(&mut sink.client, batches.iter().map(|batch| batch.homes[0]), halfway(deadline))
        })
    }

    fn write_unflushed(&mut self, writes: &[(u64, Span)], deadline: Instant) -> Result<(), Vec<FetchError>> {
        self.write_everywhere(writes, deadline, |sink, batches| {
            let ranges = batches.iter().flat_map(|batch| batch.ranges().map(|range| (batch.homes[0], range)));
            sink.unflushed.keep(&mut sink.client, ranges, halfway(deadline))
        })
    }

    fn commit(&mut self, deadline: Instant) -> Result<(), Vec<FetchError>> {
        let in_use = self.enter();
        if self.placements.commits_everywhere.load(Ordering::Acquire) {
            let replicas = in_use.0.router.readable().flatten().copied();
            self.unflushed.begin(&mut self.client, replicas, halfway(deadline)).map_err(converted)?;
            self.placements.commits_everywhere.store(false, Ordering::Release);
        }
        self.unflushed.commit(&mut self.client, deadline).map_err(converted)
    }

    fn tell_newcomers(&mut self, deadline: Instant) -> Result<(), Vec<FetchError>> {
        let in_use = self.enter();
        let copies: Vec<usize> = in_use.0.router.copies().collect();
        if copies.iter().any(|copy| matches!(self.client.has_memory(*copy, halfway(deadline)), Ok(false))) {
            return Err(Vec::new());
        }
        self.unflushed.tell_newcomers(&mut self.client, &copies, deadline).map_err(converted)
    }
}

/// A batch for each home of the written extents. Every replica gets the same.
fn batches_of(
    placement: &Placement,
    writes: &[(u64, Span)],
    division: Division,
) -> Result<Vec<Batch>, Vec<FetchError>> {
    let mut gatherer = Gatherer::new(&placement.router, Operation::Write, division);
    for &(offset, memory) in writes {
        gatherer.add(Range { offset, length: memory.len() as u64 }, Some(memory)).ok_or_else(|| {
            let detail = format!("the {} bytes at {offset} are not inside the region", memory.len());
            let outside = FetchError { node: String::new(), code: "out_of_range", detail, temporary: false };
            let named = |lender: &Arc<str>| FetchError { node: lender.to_string(), ..outside.clone() };
            placement.homes.lenders.iter().map(named).collect::<Vec<_>>()
        })?;
    }
    let mut batches = Vec::new();
    for gathered in gatherer.finish() {
        let homes = placement.router.homes_of(gathered.extent).all;
        batches.extend(homes.iter().map(|home| Batch::new(&[*home], gathered.requests.iter().cloned())));
    }
    Ok(batches)
}

fn converted(errors: Vec<LenderError>) -> Vec<FetchError> {
    errors.into_iter().map(FetchError::from).collect()
}
