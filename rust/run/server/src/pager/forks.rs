//! Compares the page tables of relatives with the kernel's, which reports neither fork advice nor copy-on-write.

use std::io;

use weft_paging::PAGE_BYTES;
use weft_run_policy::{Block, Event, Pages, SpaceId};

use super::Pager;
use super::joining::Unborn;
use crate::procfs::Procfs;

/// Shared pages are checked when this part of them may have been copied, so a check costs less than those copies.
const UNCHECKED_PART: u64 = 32;
const UNCHECKED_MIN: u64 = 128;

impl Pager {
    /// Adds the address space of a child.
    pub(super) fn fork(&mut self, parent: SpaceId) -> SpaceId {
        self.find_copies_on_write(parent);
        self.job.fork(parent)
    }

    fn minor_faults(&self, id: SpaceId) -> Option<u64> {
        self.processes[&id].procfs.as_ref()?.minor_faults()
    }

    /// Registers what a child has inherited, and forgets what `MADV_DONTFORK` has withheld.
    pub(super) fn inherit_mappings(&mut self, id: SpaceId) -> io::Result<()> {
        let mut inherited = self.job.space(id).registered.clone();
        if inherited.is_empty() {
            return Ok(());
        }
        let Some(mut mappings) = self.processes[&id].procfs.as_ref().and_then(Procfs::anonymous_mappings) else {
            // The kernel skips holes, and refuses a range that is only a hole. Without `/proc`, nothing is evicted from them.
            let errors = inherited.into_iter().filter_map(|range| self.register(id, range).err());
            return errors.filter(|error| error.kind() != io::ErrorKind::InvalidInput).last().map_or(Ok(()), Err);
        };
        // A mapping of the kernel is registered as a whole or not at all, and may have grown without an event.
        mappings.retain(|mapping| inherited.overlaps(mapping));
        for mapping in mappings {
            inherited.remove(mapping.clone());
            self.register(id, mapping)?;
        }
        inherited.into_iter().for_each(|hole| self.job.apply(id, Event::Unmap(hole)));
        Ok(())
    }

    /// The address of an evicted page that a child has touched before its mappings were registered.
    pub(super) fn find_corruption(&mut self, child: &Unborn) -> Option<u64> {
        let procfs = self.processes[&child.space].procfs.as_ref()?;
        for (&block, &bits) in &child.installed {
            let pages = Pages { block, bits };
            let present = pages.and(procfs.pagemap.resident_bits(pages.base()).ok()?).indices();
            let registered = &self.job.space(child.space).registered;
            let inherited =
                present.filter(|index| registered.contains(&pages.page(*index))).map(|index| 1 << index).sum();
            self.job.adopt(child.space, pages.with(inherited), 0);
        }
        let space = self.job.space(child.space);
        let evicted: Vec<_> = space.select(0..u64::MAX, Block::evicted).collect();
        let runs = evicted.chunk_by(|one, next| one.block + 1 == next.block);
        let present = runs.flat_map(|run| procfs.present(run[0].page(0)..run[run.len() - 1].page(64))).flatten();
        present.map(|pages| pages.and(space.block(pages.block).evicted())).filter(|pages| pages.bits != 0).find_map(
            |pages| {
                // The marker of a lost page counts as present too.
                let mapped = procfs.pagemap.exclusive(pages.base()).ok()? | procfs.pagemap.shared(pages.base()).ok()?;
                pages.and(mapped).indices().next().map(|index| pages.page(index) * PAGE_BYTES)
            },
        )
    }

    /// Charges the shared pages that a process has copied on write. Returns whether there were any.
    pub(super) fn find_copies_on_write(&mut self, id: SpaceId) -> bool {
        let shared @ 1.. = self.job.space(id).counts().shared else { return false };
        let due = self.processes[&id].checked_faults + (shared / UNCHECKED_PART).max(UNCHECKED_MIN);
        let Some(faults) = self.minor_faults(id).filter(|faults| *faults >= due) else { return false };
        self.process(id).checked_faults = faults;
        let pagemap = &self.processes[&id].procfs.as_ref().expect("it has told the faults").pagemap;
        for pages in self.job.space(id).select(0..u64::MAX, |block| block.shared).collect::<Vec<_>>() {
            self.job.unshare(id, pages.and(pagemap.exclusive(pages.base()).unwrap_or(0)));
        }
        self.job.space(id).counts().shared < shared
    }
}
