//! Gives slots to the pages that an eviction thread has removed. The shards compute checksums and compress.

use weft_page_store::{BlockCompressor, checksum};
use weft_paging::PAGE_BYTES;
use weft_paging::page_bits::runs_of;
use weft_paging::slots::SlotId;
use weft_run_policy::{Pages, SpaceId};
use weft_run_protocol::Outcome;
use weft_sys::memory::{PAGE_BYTES as PAGE, Span};
use weft_sys::uffd::Uffd;

use super::Pager;

/// One victim, in the mailbox.
struct Removed<'a> {
    content: &'a [[u8; PAGE]],
    pages: Pages,
    /// Those that are not zeros.
    filled: Pages,
    checksums: [u64; 64],
    slots: [Option<SlotId>; 64],
    compressor: &'a mut BlockCompressor,
}

impl Removed<'_> {
    fn hash(&mut self) {
        for index in self.pages.indices().filter(|index| self.content[*index] != [0; PAGE]) {
            self.filled.bits |= 1 << index;
            self.checksums[index] = checksum(&self.content[index]);
        }
    }

    /// The pages whose content has no slot yet.
    fn dirty(&self) -> Pages {
        self.filled.and(self.pages.bits).filter(|index| self.slots[index].is_none())
    }

    /// Installs those again. Returns the ones that the kernel has taken.
    fn put_back(&mut self, uffd: &Uffd) -> Pages {
        let dirty = self.dirty();
        for (index, count) in runs_of(dirty.bits) {
            let (first, content) = (dirty.page(index as usize), &self.content[index as usize..][..count as usize]);
            let result = uffd.copy(first * PAGE_BYTES, Span::of_const(content.as_flattened()), false);
            let done = result.map_or_else(|halt| halt.done / PAGE, |()| content.len());
            self.pages.bits &= !dirty.within(&(first..first + done as u64)).bits;
        }
        dirty.and(!self.pages.bits)
    }
}

impl Pager {
    /// Stores the removed pages of a batch. If it `may_put_back`, those that do not compress return to the process.
    pub(super) fn store(&mut self, id: SpaceId, victims: &[Pages], outcomes: &[Outcome], may_put_back: bool) {
        let Self { job, storage, shards, compressors, processes, .. } = self;
        let (process, mut blocks) = (processes.get_mut(&id).expect("it has not exited"), Vec::new());
        for (position, (victim, compressor)) in victims.iter().zip(compressors).enumerate() {
            // SAFETY: the eviction thread writes there only after the next order to remove pages.
            let content =
                unsafe { process.mailbox.as_ref().expect("it has an eviction thread").block(position).bytes() };
            let (content, pages) = (content.as_chunks().0, victim.and(outcomes[position].removed));
            blocks.push(Removed {
                content,
                pages,
                filled: pages.with(0),
                checksums: [0; 64],
                slots: [None; 64],
                compressor,
            });
        }
        // Under thrashing, pages enter the tier even if lenders have their content.
        let (admission, wants_clean) = (storage.admission(), storage.policy.is_thrashing());
        shards.for_each(&mut blocks, |block| block.hash());
        blocks.iter_mut().for_each(|block| block.slots = job.find_copies(id, block.filled, &block.checksums));
        shards.for_each(&mut blocks, |block| {
            let wanted = if wants_clean { block.filled } else { block.dirty() };
            block.compressor.compress(wanted.indices().map(|index| (index, &block.content[index][..])), admission);
        });
        for (victim, block) in victims.iter().zip(&mut blocks) {
            let is_dirty = block.dirty().bits != 0;
            for (index, bytes) in block.compressor.admitted() {
                match block.slots[index] {
                    Some(copy) => storage.repack(copy, bytes, true, &mut job.slots),
                    None => block.slots[index] = Some(storage.keep(bytes, block.checksums[index], &mut job.slots)),
                }
            }
            if may_put_back {
                job.refused(id, block.put_back(&process.uffd));
            }
            for index in block.dirty().indices() {
                block.slots[index] = Some(storage.write(&block.content[index], block.checksums[index], &mut job.slots));
            }
            process.evicted_pages += block.pages.count();
            job.evicted_from(id, *victim, block.pages.bits, &block.slots, is_dirty);
        }
    }
}
