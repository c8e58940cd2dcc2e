//! The extents that a server serves, by region and index.

use std::collections::{BTreeMap, BTreeSet, HashMap, btree_map};
use std::io;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, RwLock};
use std::time::{Duration, Instant};

use weft_sys::clock;
use weft_sys::lent_memory::{Backing, LentMemory};
use weft_sys::lock::{MutexExt, RwLockExt};
use weft_sys::memory::{PAGE_BYTES, trim_heap};
use weft_sys::parcel::{Parcel, Unpacking, malformed};
use weft_sys::promised_memory::{can_promise, promised_bytes, unpromised_memory};
use weft_sys::slots::{InheritedSlabs, SLOT_BYTES, Slabs, Slot};
use weft_wire::{Code, Refusal, STRIPE_BYTES};

use crate::Caches;
use crate::lender::attachment_generation::{DRAIN_MAX, Gate};
use crate::lender::backlog_queue::Backlogs;
use crate::lender::disk_watch::{DiskTrouble, DiskWatch};
use crate::lender::extent::{Extent, Memory, Pages, written_bytes};
use crate::lender::revocation::{Bypass, Bypasses};
use crate::lender::spilling::{SpillReport, Spiller};
use crate::lender::undo_log_file::{InheritedFiles, UndoLogFile};
use crate::lender::watched::Watched;

const _: () = assert!(SLOT_BYTES as u64 == STRIPE_BYTES);

/// Most extents of one server: a list that people can still read, and far more than one machine lends.
const EXTENTS_MAX: usize = 65_536;
/// Descriptors that extents leave for connections and objects.
const SPARE_FILES: u64 = 4_096;

/// Without a disk to fall back on, this part of the available memory may be promised. Other lenders and programs of the
/// machine do not see a promise, and may count on the same memory.
const PROMISED_PART: u64 = 4;

/// How long a reservation waits for the memory of a released extent, which a thread may still be spilling or sending.
const FREEING_MAX: Duration = Duration::from_secs(2);
/// Small extents may take this part of the spare memory, for this long after it was measured.
const CREDIT_PART: u64 = 256;
const CREDIT_AGE_MAX: Duration = Duration::from_secs(1);

/// One region's extents on this server, behind their gate.
struct Served {
    gate: Arc<Gate>,
    extents: BTreeMap<u32, Arc<Extent>>,
}

#[derive(Default)]
struct Table {
    /// Every region has at least one extent.
    regions: HashMap<Arc<str>, Served>,
    extent_count: usize,
    /// The number and the size of the extents that are not small.
    large_count: u64,
    large_bytes: u64,
}

/// All extents that a server serves.
#[derive(Default)]
pub struct Store {
    table: RwLock<Table>,
    bypasses: Arc<Bypasses>,
    undo_log_file: Arc<UndoLogFile>,
    caches: Arc<Caches>,
    pub(crate) backlogs: Arc<Backlogs>,
    slabs: Slabs,
    /// The disk to which extents go; without one, they stay in memory. Without a spiller, they are files from the start.
    disk: RwLock<Option<Arc<DiskWatch>>>,
    spiller: RwLock<Option<Spiller>>,
    /// Held from checking the available memory until it is promised or allocated.
    allocating: Mutex<()>,
    released_at: Mutex<Option<Instant>>,
    /// What small extents may still take without a new measurement of the memory, and when that was last measured.
    small_credit: Mutex<Option<(u64, Instant)>>,
    /// The extents that another process may continue with. This also keeps the files of their parcel open.
    frozen: Mutex<Vec<Arc<Extent>>>,
}

impl Store {
    /// The caches, which use what the extents leave of the lent memory.
    pub fn caches(&self) -> &Arc<Caches> {
        &self.caches
    }

    pub(crate) fn watched(&self) -> &Watched {
        &self.backlogs.watched
    }

    /// Sets the folder on whose disk the kernel may move the pages of later extents when programs need the memory.
    ///
    /// # Errors
    /// Out of threads.
    pub fn keep_extents_in(&self, folder: PathBuf) -> io::Result<()> {
        *self.disk.write_unpoisoned() = Some(Arc::new(DiskWatch::start(folder)?));
        Ok(())
    }

    /// Lets later extents spill to the disk of `folder` while the machine's programs need the memory.
    ///
    /// # Errors
    /// Out of threads.
    pub fn spill_to(&self, folder: PathBuf) -> io::Result<()> {
        let disk = Arc::new(DiskWatch::start(folder)?);
        *self.spiller.write_unpoisoned() = Some(Spiller::start(Arc::clone(&disk), Arc::clone(&self.caches))?);
        *self.disk.write_unpoisoned() = Some(disk);
        Ok(())
    }

    /// What has spilled.
    pub fn spill_report(&self) -> SpillReport {
        let off = || Some(DiskTrouble { kind: "off", message: "spilling is turned off".to_owned() });
        self.spiller.read_unpoisoned().as_ref().map(Spiller::report).unwrap_or_else(|| SpillReport {
            spilled_bytes: 0,
            error: self.disk.read_unpoisoned().as_ref().map_or_else(off, |disk| disk.trouble()),
        })
    }

    /// Sets the folder on whose disk the earlier content of extents is kept until their writers flush.
    pub fn keep_undo_in(&self, folder: PathBuf) {
        self.undo_log_file.set_folder(folder);
    }

    /// As [`Store::reserve`], for an extent whose content will be copied here by [`Extent::fill`].
    ///
    /// # Errors
    /// As there.
    pub fn reserve_copy(&self, region_id: &str, index: u32, size_bytes: u64, generation: u64) -> Result<(), Refusal> {
        self.as_copy(region_id, index, || self.reserve(region_id, index, size_bytes, generation))
    }

    /// Reserves the first `small_bytes` of an extent of one stripe. Its other pages are allocated when they are written.
    ///
    /// # Errors
    /// As [`Store::reserve`].
    pub fn reserve_small(
        &self,
        region_id: &str,
        index: u32,
        small_bytes: u64,
        generation: u64,
        is_copy: bool,
    ) -> Result<(), Refusal> {
        let reserve = || {
            if self.is_reserved(region_id, index, STRIPE_BYTES)? {
                return Ok(());
            }
            let slot = self.await_small_memory(small_bytes).and_then(|()| self.slabs.allocate(small_bytes as usize));
            let slot = slot.map_err(|error| no_memory(region_id, index, small_bytes, &error))?;
            self.insert(region_id, index, generation, Memory::Small(slot)).map(drop)
        };
        if is_copy { self.as_copy(region_id, index, reserve) } else { reserve() }
    }

    fn as_copy(
        &self,
        region_id: &str,
        index: u32,
        reserve: impl FnOnce() -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        let is_new = self.find(region_id, index).is_none();
        reserve()?;
        if let Some(extent) = self.find(region_id, index).filter(|_| is_new) {
            extent.copying.is_under_way.store(true, Ordering::SeqCst);
            self.watched().add(&extent);
        }
        Ok(())
    }

    /// The memory that the extents take.
    pub fn held_bytes(&self) -> u64 {
        self.table.read_unpoisoned().large_bytes + self.slabs.used_bytes()
    }

    /// The extents whose last flush was interrupted, each with the number that replicas of the same content share.
    pub fn torn(&self) -> Vec<(String, u32, u64)> {
        let extents = self.watched().all();
        let useful = extents.iter().filter(|extent| !extent.copying.is_spoiled.load(Ordering::Acquire));
        let marks = useful.map(|extent| (extent, extent.torn.load(Ordering::Acquire)));
        marks.filter(|(_, mark)| *mark != 0).map(|(one, mark)| (one.region_id.to_string(), one.index, mark)).collect()
    }

    /// Extents that a writer wrote to while they were being copied, and has not flushed since. If it ends without a flush,
    /// their content is useless, and stays in this list until the extent is released.
    pub fn provisional(&self) -> Vec<(String, u32)> {
        self.extents_with(|extent| extent.copying.is_provisional())
    }

    /// Extents whose content is useless, because a writer wrote to them while they were being copied, and then ended
    /// without a flush.
    pub fn spoiled(&self) -> Vec<(String, u32)> {
        self.extents_with(|extent| extent.copying.is_spoiled.load(Ordering::Acquire))
    }

    /// Extents of which the disk has lost a part. They refuse all requests, and nothing more goes to that disk for now.
    pub fn lost(&self) -> Vec<(String, u32)> {
        let lost = self.extents_with(Extent::is_lost);
        if let Some(disk) = self.disk.read_unpoisoned().as_ref().filter(|_| !lost.is_empty()) {
            disk.note(&io::Error::other("the disk has failed to write"));
        }
        lost
    }

    /// Extents with writes that their other replicas do not have yet.
    pub fn with_backlog(&self) -> Vec<(String, u32)> {
        self.extents_with(|extent| !extent.backlog.lock_unpoisoned().is_empty())
    }

    /// The bytes that peers have asked to read or write in the extents that are held now, for each region that is not small and idle.
    pub fn requested_bytes(&self) -> Vec<(String, u64)> {
        let (watched, table) = (self.watched().all(), self.table.read_unpoisoned());
        let used = watched.iter().filter(|extent| extent.requested_bytes.load(Ordering::Relaxed) > 0);
        let ids: BTreeSet<_> = used.map(|extent| &extent.region_id).collect();
        let of = |extent: &Arc<Extent>| extent.requested_bytes.load(Ordering::Relaxed);
        let total = |id: &Arc<str>| Some((id.to_string(), table.regions.get(id)?.extents.values().map(of).sum()));
        ids.into_iter().filter_map(total).collect()
    }

    fn extents_with(&self, has: impl Fn(&Extent) -> bool) -> Vec<(String, u32)> {
        let extents = self.watched().all().into_iter();
        extents.filter(|extent| has(extent)).map(|extent| (extent.region_id.to_string(), extent.index)).collect()
    }

    /// Reserves `size_bytes` for one extent: on the disk, or in memory, which is usually backed in the background.
    /// Repeating the call returns at once.
    ///
    /// # Errors
    /// `NoMemory` if the machine has too little, `TooLarge` if the size is not a whole number of pages or the table is
    /// full.
    pub fn reserve(&self, region_id: &str, index: u32, size_bytes: u64, generation: u64) -> Result<(), Refusal> {
        let len = usize::try_from(size_bytes).ok().filter(|len| *len > 0 && len.is_multiple_of(PAGE_BYTES));
        let Some(len) = len else {
            return Err(Refusal::new(
                Code::TooLarge,
                format!("an extent of {size_bytes} bytes cannot be reserved: it must be a whole number of pages"),
            ));
        };
        if self.is_reserved(region_id, index, size_bytes)? {
            return Ok(());
        }
        self.check_descriptors()?;
        let words_bytes = written_bytes(size_bytes);
        let whole = usize::try_from(words_bytes).ok().and_then(|words| len.checked_add(words));
        let whole = whole.ok_or_else(|| io::ErrorKind::OutOfMemory.into());
        let memory = whole.and_then(|whole| self.allocate(whole, len));
        let memory = memory.map_err(|error| no_memory(region_id, index, size_bytes, &error))?;
        self.lend(region_id, index, generation, memory).map(drop)
    }

    fn is_reserved(&self, region_id: &str, index: u32, size_bytes: u64) -> Result<bool, Refusal> {
        match self.find(region_id, index) {
            Some(extent) if extent.size_bytes() != size_bytes => Err(Refusal::new(
                Code::Busy,
                format!("extent {index} of region {region_id} is reserved with a different size; release it first"),
            )),
            found => Ok(found.is_some()),
        }
    }

    /// Refuses an extent whose two descriptors would leave too few for connections.
    fn check_descriptors(&self) -> Result<(), Refusal> {
        let limit = weft_sys::files::open_files_limit();
        let count = self.table.read_unpoisoned().large_count;
        if 2 * count < limit - SPARE_FILES.min(limit / 2) {
            return Ok(());
        }
        let detail =
            format!("{count} extents use up this node's {limit} open files; raise its hard limit (`ulimit -Hn`)");
        Err(Refusal::new(Code::TooLarge, detail))
    }

    fn lend(&self, region_id: &str, index: u32, generation: u64, memory: LentMemory) -> Result<Arc<Extent>, Refusal> {
        let extent = self.insert(region_id, index, generation, Memory::Lent(memory))?;
        self.disk.read_unpoisoned().iter().for_each(|disk| disk.add(&extent));
        self.spiller.read_unpoisoned().iter().for_each(|spiller| spiller.add(&extent));
        Ok(extent)
    }

    /// Freezes the lent extents, and describes them for a successor. No request may be served until [`Store::thaw`].
    pub fn pack(&self) -> Parcel {
        let (mut frozen, mut parcel) = (self.frozen.lock_unpoisoned(), Parcel::default());
        *frozen = self.table.read_unpoisoned().regions.values().flat_map(|one| one.extents.values().cloned()).collect();
        let lent: Vec<_> = frozen.iter().filter_map(|extent| Some((extent, extent.lent_memory()?))).collect();
        let small: Vec<_> = frozen.iter().filter_map(|extent| Some((extent, extent.slot()?))).collect();
        let in_order: Vec<_> = lent.iter().map(|it| it.0).chain(small.iter().map(|it| it.0)).collect();
        parcel.list(lent.into_iter(), |(extent, memory), parcel| {
            pack_name(extent, parcel);
            memory.pack(parcel);
            extent.pack_writes(parcel);
        });
        parcel.list(small.into_iter(), |(extent, slot), parcel| {
            pack_name(extent, parcel);
            slot.pack(parcel);
            extent.pack_writes(parcel);
        });
        parcel.list(in_order.into_iter(), |extent, parcel| {
            let (generation, length) = *extent.length.lock_unpoisoned();
            parcel.number(generation);
            parcel.number(length);
        });
        parcel
    }

    /// Adds the extents of a predecessor, frozen. This changes none of its files, so it can still continue with them.
    ///
    /// # Errors
    /// The parcel is malformed, or this process is out of descriptors or addresses.
    pub fn unpack(&self, mut parcel: Unpacking<'_>) -> io::Result<()> {
        let mut inherited = InheritedFiles::default();
        let mut extents: Vec<_> = parcel.list(|parcel| {
            let ((region_id, index, generation), memory) = (unpack_name(parcel)?, LentMemory::unpack(parcel)?);
            if (size_of_val(memory.written()) as u64) < written_bytes(memory.span().len() as u64)
                || memory.span().is_empty()
            {
                return Err(malformed());
            }
            let extent = self.lend(region_id, index, generation, memory).map_err(|_| malformed())?;
            extent.unpack_writes(parcel, &mut inherited).map(|()| extent)
        })?;
        // Format 1 ends here.
        if !parcel.is_finished() {
            let mut slabs = InheritedSlabs::default();
            extents.extend(parcel.list::<_, Vec<_>>(|parcel| {
                let ((region_id, index, generation), slot) =
                    (unpack_name(parcel)?, self.slabs.unpack(parcel, &mut slabs)?);
                let extent = self.insert(region_id, index, generation, Memory::Small(slot)).map_err(|_| malformed())?;
                extent.unpack_writes(parcel, &mut inherited)?;
                self.watched().add(&extent);
                Ok(extent)
            })?);
            let lengths: Vec<_> = parcel.list(|parcel| Ok((parcel.number()?, parcel.number()?)))?;
            extents.iter().zip(lengths).for_each(|(extent, length)| *extent.length.lock_unpoisoned() = length);
        }
        *self.frozen.lock_unpoisoned() = extents;
        parcel.finish()
    }

    /// Lets the frozen extents spill again, because this process has them alone.
    pub fn thaw(&self) {
        let frozen = std::mem::take(&mut *self.frozen.lock_unpoisoned());
        frozen.iter().filter_map(|extent| extent.lent_memory()).for_each(LentMemory::thaw);
        frozen.iter().filter_map(|extent| extent.slot()).for_each(Slot::thaw);
    }

    /// Fails unless so much memory is available, or becomes so because an extent was just released.
    fn await_memory(&self, len: u64) -> io::Result<()> {
        let released_at = *self.released_at.lock_unpoisoned();
        while unpromised_memory().is_some_and(|memory| len > memory.available) {
            if released_at.is_none_or(|at| clock::since(at) > FREEING_MAX) {
                return Err(io::ErrorKind::OutOfMemory.into());
            }
            std::thread::sleep(FREEING_MAX / 200);
        }
        Ok(())
    }

    /// The same for a small extent. A measurement reads many files of procfs and cgroups, so several share one.
    fn await_small_memory(&self, len: u64) -> io::Result<()> {
        let mut credit = self.small_credit.lock_unpoisoned();
        if credit.is_none_or(|(left, at)| left < len || clock::since(at) > CREDIT_AGE_MAX) {
            *credit = unpromised_memory().map(|memory| (memory.spare() / CREDIT_PART, clock::now()));
        }
        if let Some((left, _)) = credit.as_mut().filter(|(left, _)| *left >= len) {
            *left -= len;
            return Ok(());
        }
        drop(credit);
        self.await_memory(len)
    }

    /// Memory for an extent. It stays in memory if the disk has too little space, or cannot reserve it.
    fn allocate(&self, len: usize, content: usize) -> io::Result<LentMemory> {
        let _alone = self.allocating.lock_unpoisoned();
        self.await_memory(len as u64)?;
        if self.spiller.read_unpoisoned().is_some() {
            return LentMemory::spillable("weft-extent", len, content, self.backing(len as u64, true));
        }
        let has_failed = |disk: &DiskWatch| disk.trouble().is_some_and(|trouble| trouble.kind == "failed");
        if let Some(disk) = self.disk.read_unpoisoned().as_deref().filter(|disk| !has_failed(disk)) {
            match LentMemory::on_disk(disk.folder(), len, content) {
                Err(error) if error.kind() != io::ErrorKind::OutOfMemory => {}
                allocated => return allocated,
            }
        }
        LentMemory::spillable("weft-extent", len, content, self.backing(len as u64, false))
    }

    /// An extent is only promised if the promise holds even when others take memory before it is backed.
    fn backing(&self, len: u64, can_spill: bool) -> Backing {
        let promised = promised_bytes().saturating_add(len);
        let fits_disk = || self.disk.read_unpoisoned().as_ref().is_some_and(|disk| disk.can_take(promised));
        let is_small = || unpromised_memory().is_some_and(|memory| promised <= memory.available / PROMISED_PART);
        if can_promise() && ((can_spill && fits_disk()) || is_small()) { Backing::Promised } else { Backing::Now }
    }

    /// Serves memory that another object owns.
    ///
    /// # Errors
    /// `TooLarge` if the table is full, `Busy` if the extent exists.
    pub fn serve(&self, region_id: &str, index: u32, pages: Arc<dyn Pages>) -> Result<(), Refusal> {
        self.insert(region_id, index, 0, Memory::Owned(pages)).map(drop)
    }

    fn insert(&self, region_id: &str, index: u32, generation: u64, memory: Memory) -> Result<Arc<Extent>, Refusal> {
        let mut table = self.table.write_unpoisoned();
        if table.extent_count >= EXTENTS_MAX {
            return Err(Refusal::new(Code::TooLarge, format!("{EXTENTS_MAX} extents are already served")));
        }
        let Table { regions, extent_count, large_count, large_bytes } = &mut *table;
        let name = Arc::<str>::from(region_id);
        let served = regions.entry(Arc::clone(&name)).or_insert_with(|| Served {
            gate: Arc::new(Gate::new(Arc::clone(&name), generation, Arc::clone(&self.bypasses))),
            extents: BTreeMap::new(),
        });
        served.gate.admit_from(generation);
        match served.extents.entry(index) {
            btree_map::Entry::Occupied(_) => {
                Err(Refusal::new(Code::Busy, format!("extent {index} of region {region_id} is already served")))
            }
            btree_map::Entry::Vacant(slot) => {
                let extent = slot.insert(Arc::new(Extent::new(
                    name,
                    index,
                    Arc::clone(&served.gate),
                    memory,
                    Arc::clone(&self.undo_log_file),
                )));
                *extent_count += 1;
                if extent.slot().is_none() {
                    *large_count += 1;
                    *large_bytes += extent.size_bytes();
                    self.watched().add(extent);
                }
                Ok(Arc::clone(extent))
            }
        }
    }

    /// Admits only `generation` and newer from now on; the highest possible value admits none. Returns whether every
    /// older request left in time. If so, it has also undone what older writers did not flush, which takes time in
    /// proportion to that. The generation is raised in either case.
    pub fn raise_generation(&self, region_id: &str, generation: u64, timeout: Duration) -> bool {
        let (gate, extents) = {
            let table = self.table.read_unpoisoned();
            let Some(served) = table.regions.get(region_id) else { return true };
            (Arc::clone(&served.gate), served.extents.values().cloned().collect::<Vec<_>>())
        };
        let alone = gate.raise(generation, clock::now() + timeout);
        if alone && generation != u64::MAX {
            extents.iter().for_each(|extent| extent.take_back(generation));
        }
        alone
    }

    /// As [`Store::raise_generation`], with a short timeout. Needed when a newer attachment opens its grant before the
    /// coordinator has told this lender of the attachment.
    pub fn raise_briefly(&self, region_id: &str, generation: u64) -> bool {
        self.raise_generation(region_id, generation, DRAIN_MAX)
    }

    /// Releases one extent's memory. Does nothing if the extent does not exist.
    pub fn release(&self, region_id: &str, index: u32) {
        let mut removed = None;
        {
            let mut table = self.table.write_unpoisoned();
            let Table { regions, extent_count, large_count, large_bytes } = &mut *table;
            if let Some(served) = regions.get_mut(region_id) {
                removed = served.extents.remove(&index);
                if let Some(extent) = &removed {
                    extent.released.store(true, Ordering::Release);
                    *extent_count -= 1;
                    if extent.slot().is_none() {
                        *large_count -= 1;
                        *large_bytes -= extent.size_bytes();
                    }
                    *self.released_at.lock_unpoisoned() = Some(clock::now());
                }
                if served.extents.is_empty() {
                    regions.remove(region_id);
                }
            }
        }
        self.bypasses.release(region_id, index);
        // Only now, because a process that has mapped a small extent would read zeros, or the next one in its slot.
        drop(removed);
        // Earlier content that never reached a disk was on the heap.
        trim_heap();
    }

    /// Tells every [`Bypass`] that other secrets are accepted now.
    pub(crate) fn rekey(&self, has_retired: bool) {
        self.bypasses.rekey(has_retired);
    }

    /// Registers `bypass`, to be told of every right that ends.
    pub fn register_bypass(&self, bypass: Arc<dyn Bypass>) {
        self.bypasses.add(bypass);
    }

    /// Unregisters it, once it has revoked all access it gave.
    pub fn unregister_bypass(&self, bypass: &Arc<dyn Bypass>) {
        self.bypasses.remove(bypass);
    }

    /// One extent, if it is served.
    pub fn find(&self, region_id: &str, index: u32) -> Option<Arc<Extent>> {
        let table = self.table.read_unpoisoned();
        table.regions.get(region_id)?.extents.get(&index).cloned()
    }

    /// The served extents as (region, index, size, generation), sorted.
    pub fn list(&self) -> Vec<(String, u32, u64, u64)> {
        let table = self.table.read_unpoisoned();
        let mut list: Vec<_> = table
            .regions
            .values()
            .flat_map(|served| served.extents.values())
            .map(|extent| (extent.region_id.to_string(), extent.index, extent.size_bytes(), extent.gate.generation()))
            .collect();
        list.sort();
        list
    }
}

fn no_memory(region_id: &str, index: u32, size_bytes: u64, error: &io::Error) -> Refusal {
    let detail =
        format!("{size_bytes} bytes for extent {index} of region {region_id} cannot be allocated: {error}; lend less");
    Refusal::new(Code::NoMemory, detail)
}

fn pack_name(extent: &Extent, parcel: &mut Parcel) {
    parcel.bytes(extent.region_id.as_bytes());
    parcel.number(extent.index.into());
    parcel.number(extent.gate.generation());
}

/// The region, the index and the generation.
fn unpack_name<'a>(parcel: &mut Unpacking<'a>) -> io::Result<(&'a str, u32, u64)> {
    Ok((str::from_utf8(parcel.bytes()?).map_err(|_| malformed())?, parcel.number()?, parcel.number()?))
}

#[cfg(test)]
mod tests {
    use weft_wire::{Range, Unflushed};

    use super::*;
    use crate::PageState;

    fn stripe(offset: u64, length: u64) -> Range {
        Range { offset, length }
    }

    #[test]
    fn page_is_zero_until_marked_written() {
        let store = Store::default();
        store.reserve("r1", 0, 2 << 20, 1).unwrap();
        let extent = store.find("r1", 0).unwrap();
        assert!(extent.is_zero(stripe(0, 2 << 20)));
        extent.mark_written(stripe(4095, 2));
        assert_eq!(extent.page(0), PageState::Present);
        assert_eq!(extent.page(1), PageState::Present);
        assert_eq!(extent.page(2), PageState::Zero);
    }

    #[test]
    fn range_outside_extent_is_refused() {
        let store = Store::default();
        store.reserve("r1", 0, 8192, 1).unwrap();
        let extent = store.find("r1", 0).unwrap();
        for range in [stripe(8192, 1), stripe(0, 8193), stripe(u64::MAX, 2), stripe(4096, u64::MAX)] {
            assert_eq!(extent.part(range).unwrap_err().code, Code::OutOfRange);
        }
        assert_eq!(extent.part(stripe(4096, 4096)).unwrap().len(), 4096);
    }

    #[test]
    fn reserve_is_idempotent() {
        let store = Store::default();
        store.reserve("r1", 3, 4096, 1).unwrap();
        store.reserve("r1", 3, 4096, 1).unwrap();
        assert_eq!(store.reserve("r1", 3, 8192, 1).unwrap_err().code, Code::Busy);
        let known = store.find("r1", 3).unwrap();
        store.release("r1", 3);
        assert!(known.is_released() && store.list().is_empty());
        store.reserve("r1", 3, 8192, 5).unwrap();
        assert_eq!(store.list(), vec![("r1".to_owned(), 3, 8192, 5)]);
    }

    /// A store that keeps its undo log in `folder`, or in memory if that is missing.
    fn store_in(folder: &str) -> Store {
        let store = Store::default();
        store.keep_undo_in(folder.into());
        store
    }

    /// A store with an extent of three pages, of which the undo log has the first.
    fn predecessor(folder: &str) -> Store {
        let store = store_in(folder);
        store.reserve("r", 0, 3 * PAGE_BYTES as u64, 1).unwrap();
        let extent = store.find("r", 0).unwrap();
        extent.store(0, &[7; 8]).unwrap();
        extent.answer_writer(Unflushed::Keep, 1, &[0]).unwrap();
        store
    }

    /// Unpacks a parcel, and uses its extents as the next writer would.
    fn take_over(content: &[u8], parcel: &Parcel) -> io::Result<()> {
        let store = store_in("/missing");
        store.unpack(Unpacking::new(content, &parcel.files))?;
        for extent in store.frozen.lock_unpoisoned().iter() {
            extent.take_back(u64::MAX);
            let whole = stripe(0, extent.size_bytes());
            let _ = (extent.verify(whole), extent.is_zero(whole), extent.digest(0));
        }
        Ok(())
    }

    #[test]
    fn fuzz_parcels_with_undo_log_in_memory() {
        let old = predecessor("/missing");
        let parcel = old.pack();
        take_over(&parcel.content, &parcel).unwrap();
        weft_fuzz::fuzz(std::slice::from_ref(&parcel.content), |content| _ = take_over(content, &parcel));
    }

    #[test]
    fn fuzz_parcels_with_undo_log_on_disk() {
        let (old, began) = (predecessor(env!("CARGO_MANIFEST_DIR")), Instant::now());
        // If the disk is nearly full, the log stays in memory.
        while old.pack().data_bytes > 0 && began.elapsed() < Duration::from_secs(5) {
            std::thread::sleep(Duration::from_millis(1));
        }
        let parcel = old.pack();
        take_over(&parcel.content, &parcel).unwrap();
        weft_fuzz::fuzz(std::slice::from_ref(&parcel.content), |content| _ = take_over(content, &parcel));
    }

    #[test]
    fn parcel_with_contradictory_sizes_is_refused() {
        let old = predecessor("/missing");
        let (parcel, page) = (old.pack(), PAGE_BYTES as u64);
        let replaced = |from: u64, to: u64| {
            let at = parcel.content.windows(8).position(|bytes| bytes == from.to_le_bytes()).unwrap();
            [&parcel.content[..at], &to.to_le_bytes(), &parcel.content[at + 8..]].concat()
        };
        // A mapping longer than its file, no space for the bitmap, and content that is not whole pages.
        for (from, to) in [(4 * page, 5 * page), (4 * page, 3 * page + 1), (3 * page, 3 * page + 1)] {
            assert_eq!(take_over(&replaced(from, to), &parcel).unwrap_err().kind(), io::ErrorKind::InvalidData);
        }
        // The undo log lacks a byte of its page.
        let mut short = replaced(page, page - 1);
        short.remove(short.len() - 100);
        assert_eq!(take_over(&short, &parcel).unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
}
