//! Guests whose "VMM" is this process: memory of a memfd, a userfaultfd over it, and threads that use it.

use std::os::fd::{AsFd, OwnedFd};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rustix::fs::{MemfdFlags, ftruncate, memfd_create};
use rustix::mm::{Advice, MapFlags, ProtFlags, madvise, mmap, mmap_anonymous};
use weft_guest::{Content, Guest, Home, LOCAL_BYTES_MIN, Part};
use weft_page_io::Reactor;
use weft_page_io::page_source::{Completion, PageChannel, PageRead, PageReply};
use weft_pager::PagerError;
use weft_sys::memory::{PAGE_BYTES, Span};
use weft_sys::uffd::{Features, Uffd};

/// Twice what may be here, and as many for each of three threads.
const PAGES: usize = 4098;
const BYTES: usize = PAGES * PAGE_BYTES;

/// Keeps pages in this process, and counts those that were written.
#[derive(Default)]
struct Kept {
    bytes: Mutex<Vec<u8>>,
    is_away: AtomicBool,
    is_stalled: AtomicBool,
    stalled_reads: AtomicUsize,
}

struct Shared(Arc<Kept>);

/// Reads are carried out when they are submitted, and end while the home is not stalled.
struct Channel(Arc<Kept>, Vec<Completion>);

impl PageChannel for Channel {
    fn submit(&mut self, read: PageRead) {
        let PageRead { id, page, into, .. } = read;
        into.copy_from(&self.0.bytes.lock().expect("lock")[page as usize * PAGE_BYTES..][..into.len()]);
        self.1.push((id, Ok(PageReply { pages: into, zero_map: 0, bytes: into.len(), home: "home".into() })));
    }

    fn advance(&mut self, reactor: &mut Reactor, done: &mut Vec<Completion>) {
        if self.0.is_stalled.load(Ordering::Relaxed) {
            self.0.stalled_reads.store(self.1.len(), Ordering::Relaxed);
            reactor.wake_at(reactor.now() + Duration::from_millis(1));
        } else {
            done.append(&mut self.1);
        }
    }
}

impl Home for Shared {
    fn channel(&self) -> Box<dyn PageChannel> {
        Box::new(Channel(Arc::clone(&self.0), Vec::new()))
    }

    fn write(&self, offset: u64, pages: &[u8], _: Instant) -> Result<(), PagerError> {
        if self.0.is_away.load(Ordering::Relaxed) {
            return Err(PagerError::TimedOut { what: "making room" });
        }
        self.0.bytes.lock().expect("lock")[offset as usize..][..pages.len()].copy_from_slice(pages);
        Ok(())
    }
}

/// A VMM: its guest's memory, and what it hands over.
struct Vmm {
    memory: Span,
    uffd: Uffd,
    memfd: OwnedFd,
}

impl Vmm {
    /// `None` where this process may not use userfaultfd.
    fn start() -> Option<Self> {
        let memfd = memfd_create("guest", MemfdFlags::CLOEXEC).expect("memfd");
        ftruncate(&memfd, BYTES as u64).expect("size");
        Self::over(memfd, MapFlags::SHARED)
    }

    fn over(memfd: OwnedFd, how: MapFlags) -> Option<Self> {
        let uffd = weft_sys::skipped_tests::or_skip(Uffd::open(Features::EVENT_REMOVE))?;
        let protection = ProtFlags::READ | ProtFlags::WRITE;
        // SAFETY: a fresh mapping at an address of the kernel's choice aliases nothing. It stays until the process ends.
        let memory = unsafe {
            let base = mmap(std::ptr::null_mut(), BYTES, protection, how, &memfd, 0).expect("mapping");
            Span::from_raw(base.cast(), BYTES)
        };
        uffd.register(memory, false).expect("register");
        Some(Self { memory, uffd, memfd })
    }

    fn serve(&self, home: &Arc<Kept>, content: Content) -> Guest {
        let part = Part { address: self.memory.base() as u64, bytes: BYTES as u64, offset: 0 };
        let uffd = self.uffd.as_fd().try_clone_to_owned().expect("descriptor");
        let memfd = self.memfd.try_clone().expect("descriptor");
        let home = Box::new(Shared(Arc::clone(home)));
        Guest::serve(home, BYTES as u64, uffd, Some(memfd), vec![part], LOCAL_BYTES_MIN, content).expect("served")
    }

    fn page(&self, page: usize) -> Span {
        self.memory.part(page * PAGE_BYTES, PAGE_BYTES).expect("inside")
    }

    fn number(&self, page: usize) -> u64 {
        let mut bytes = [0; 8];
        self.page(page).copy_to(&mut bytes);
        u64::from_ne_bytes(bytes)
    }

    fn set_number(&self, page: usize, number: u64) {
        self.page(page).copy_from(&number.to_ne_bytes());
    }
}

fn home() -> Arc<Kept> {
    Arc::new(Kept { bytes: Mutex::new(vec![0; BYTES]), ..Kept::default() })
}

/// Each thread adds to the numbers in its own pages, in an order of its own.
fn count_up(vmm: &Vmm, rounds: u64) {
    std::thread::scope(|scope| {
        for thread in 0..3 {
            scope.spawn(move || {
                for round in 0..rounds {
                    for step in 0..PAGES / 3 {
                        let page = (step * 641 + round as usize * 7) % (PAGES / 3) * 3 + thread;
                        vmm.set_number(page, vmm.number(page) + 1);
                    }
                }
            });
        }
    });
}

#[test]
fn no_write_is_lost_while_pages_are_evicted_and_refault() {
    let Some(vmm) = Vmm::start() else { return };
    let guest = vmm.serve(&home(), Content::Zeros);
    count_up(&vmm, 4);
    assert!((0..PAGES).all(|page| vmm.number(page) == 4));
    let counts = guest.counts();
    assert!(counts.pages_here <= counts.pages_max + 256, "{} of {}", counts.pages_here, counts.pages_max);
    assert!(counts.pages_evicted > PAGES as u64, "{counts:?}");
    assert_eq!(guest.trouble(), None);
}

#[test]
fn guest_goes_on_elsewhere_with_what_was_sent() {
    let (Some(here), Some(there)) = (Vmm::start(), Vmm::start()) else { return };
    let kept = home();
    let guest = here.serve(&kept, Content::Zeros);
    std::thread::scope(|scope| {
        let writes = scope.spawn(|| count_up(&here, 4));
        while !writes.is_finished() {
            guest.send_written().expect("sent");
        }
    });
    // It is paused now.
    guest.send_written().expect("sent");
    assert_eq!(guest.send_written().expect("nothing is left"), 0);
    drop(guest);
    let guest = there.serve(&kept, Content::AtHome);
    count_up(&there, 1);
    assert!((0..PAGES).all(|page| there.number(page) == 5));
    assert_eq!(guest.trouble(), None);
}

#[test]
fn copies_share_what_they_do_not_change() {
    let Some(first) = Vmm::start() else { return };
    let kept = home();
    let guest = first.serve(&kept, Content::Zeros);
    count_up(&first, 1);
    guest.send_written().expect("sent");
    drop(guest);
    let file = memfd_create("common", MemfdFlags::CLOEXEC).expect("memfd");
    ftruncate(&file, BYTES as u64).expect("size");
    let copies: Vec<Vmm> = (0..3)
        .map(|_| Vmm::over(file.try_clone().expect("descriptor"), MapFlags::PRIVATE).expect("as before"))
        .collect();
    let guests: Vec<Guest> = copies.iter().map(|copy| copy.serve(&kept, Content::Common)).collect();
    std::thread::scope(|scope| {
        for (index, copy) in copies.iter().enumerate() {
            scope.spawn(move || {
                for page in (index..PAGES).step_by(7) {
                    copy.set_number(page, copy.number(page) + 10 + index as u64);
                }
            });
        }
    });
    for (index, copy) in copies.iter().enumerate() {
        let expected =
            |page: usize| if page >= index && (page - index).is_multiple_of(7) { 11 + index as u64 } else { 1 };
        assert!((0..PAGES).all(|page| copy.number(page) == expected(page)), "copy {index}");
    }
    let brought: u64 = guests.iter().map(|guest| guest.counts().pages_brought).sum();
    assert!(brought < PAGES as u64 * 2, "{brought} pages were brought for three copies of {PAGES}");
    assert!(guests.iter().all(|guest| guest.trouble().is_none()));
}

#[test]
fn zeros_of_a_copy_stay_in_that_copy() {
    let kept = home();
    kept.bytes.lock().expect("lock").fill(7);
    let file = memfd_create("common", MemfdFlags::CLOEXEC).expect("memfd");
    ftruncate(&file, BYTES as u64).expect("size");
    let copy = || Vmm::over(file.try_clone().expect("descriptor"), MapFlags::PRIVATE);
    let (Some(one), Some(two)) = (copy(), copy()) else { return };
    let guests = [one.serve(&kept, Content::Common), two.serve(&kept, Content::Common)];
    let sevens = u64::from_ne_bytes([7; 8]);
    let balloon = one.memory.part(64 * PAGE_BYTES, 512 * PAGE_BYTES).expect("inside");
    // SAFETY: no thread uses these pages now.
    unsafe { madvise(balloon.base().cast(), balloon.len(), Advice::LinuxDontNeed) }.expect("given back");
    assert!((64..576).all(|page| one.number(page) == 0));
    assert!((0..PAGES).all(|page| two.number(page) == sevens));
    assert_eq!([one.number(63), one.number(576)], [sevens; 2]);
    assert!(guests.iter().all(|guest| guest.trouble().is_none()));
}

#[test]
fn guest_goes_on_beside_memory_that_its_vmm_has_replaced() {
    let Some(vmm) = Vmm::start() else { return };
    let kept = home();
    kept.bytes.lock().expect("lock").fill(7);
    let part = Part { address: vmm.memory.base() as u64, bytes: BYTES as u64, offset: 0 };
    let uffd = vmm.uffd.as_fd().try_clone_to_owned().expect("descriptor");
    let home = Box::new(Shared(kept));
    let guest = Guest::serve(home, BYTES as u64, uffd, None, vec![part], LOCAL_BYTES_MIN, Content::AtHome);
    let guest = guest.expect("served");
    let replaced = vmm.memory.part(3 * PAGE_BYTES, 10 * PAGE_BYTES).expect("inside");
    let (protection, how) = (ProtFlags::READ | ProtFlags::WRITE, MapFlags::PRIVATE | MapFlags::FIXED);
    // SAFETY: no thread uses these pages now, and the new ones last as long.
    unsafe { mmap_anonymous(replaced.base().cast(), replaced.len(), protection, how) }.expect("replaced");
    let sevens = u64::from_ne_bytes([7; 8]);
    let found: Vec<u64> = (0..20).map(|page| vmm.number(page)).collect();
    assert!((0..20).all(|page| found[page] == if (3..13).contains(&page) { 0 } else { sevens }), "{found:?}");
    assert_eq!(guest.trouble(), None);
}

#[test]
fn returned_pages_are_zeros_here_and_at_home() {
    let Some(vmm) = Vmm::start() else { return };
    let kept = home();
    let guest = vmm.serve(&kept, Content::Zeros);
    count_up(&vmm, 1);
    guest.send_written().expect("sent");
    let balloon = vmm.memory.part(64 * PAGE_BYTES, 512 * PAGE_BYTES).expect("inside");
    // SAFETY: no thread uses these pages now.
    unsafe { madvise(balloon.base().cast(), balloon.len(), Advice::LinuxRemove) }.expect("given back");
    assert_eq!(guest.counts().pages_returned, 512);
    guest.send_written().expect("sent");
    let at_home = |page: usize| kept.bytes.lock().expect("lock")[page * PAGE_BYTES];
    assert_eq!([at_home(63), at_home(64), at_home(575), at_home(576)], [1, 0, 0, 1]);
    assert_eq!([vmm.number(63), vmm.number(64), vmm.number(575), vmm.number(576)], [1, 0, 0, 1]);
}

#[test]
fn pages_stay_while_the_home_refuses_them() {
    let Some(vmm) = Vmm::start() else { return };
    let kept = home();
    kept.is_away.store(true, Ordering::Relaxed);
    let guest = vmm.serve(&kept, Content::Zeros);
    count_up(&vmm, 1);
    assert!(guest.counts().pages_here > guest.counts().pages_max);
    kept.is_away.store(false, Ordering::Relaxed);
    let start = Instant::now();
    while guest.counts().pages_here > guest.counts().pages_max {
        assert!(start.elapsed().as_secs() < 30, "{:?}", guest.counts());
        guest.set_local(LOCAL_BYTES_MIN);
        std::thread::yield_now();
    }
    assert!((0..PAGES).all(|page| vmm.number(page) == 1));
}

#[test]
fn descriptors_of_something_else_are_refused() {
    let Some(vmm) = Vmm::start() else { return };
    let file = || OwnedFd::from(std::fs::File::open("/dev/null").expect("open"));
    let uffd = || vmm.uffd.as_fd().try_clone_to_owned().expect("descriptor");
    let part = Part { address: vmm.memory.base() as u64, bytes: BYTES as u64, offset: 0 };
    let refused = |uffd, memfd, part| {
        let home = Box::new(Shared(home()));
        let result = Guest::serve(home, BYTES as u64, uffd, memfd, vec![part], LOCAL_BYTES_MIN, Content::Zeros);
        result.err().expect("refused").to_string()
    };
    assert!(refused(file(), None, part).contains("not a userfaultfd"));
    assert!(refused(uffd(), Some(file()), part).contains("not a memfd"));
    assert!(
        refused(uffd(), None, Part { bytes: 2 * BYTES as u64, ..part }).contains("not a page-aligned range in a guest")
    );
    assert!(refused(uffd(), None, Part { address: 1 << 40, ..part }).contains("does not serve"));
}

#[test]
fn every_processor_has_its_read_in_flight() {
    let Some(vmm) = Vmm::start() else { return };
    let kept = home();
    kept.bytes.lock().expect("lock").fill(7);
    kept.is_stalled.store(true, Ordering::Relaxed);
    let guest = vmm.serve(&kept, Content::AtHome);
    std::thread::scope(|scope| {
        let vmm = &vmm;
        let processors: Vec<_> =
            (0..32).map(|index| scope.spawn(move || vmm.number(index * index + 65 * index))).collect();
        let deadline = Instant::now() + Duration::from_secs(20);
        while kept.stalled_reads.load(Ordering::Relaxed) < 32 && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(1));
        }
        let in_flight = kept.stalled_reads.load(Ordering::Relaxed);
        kept.is_stalled.store(false, Ordering::Relaxed);
        assert!(in_flight >= 32, "{in_flight} reads");
        assert!(processors.into_iter().all(|thread| thread.join().expect("no panic") == u64::from_ne_bytes([7; 8])));
    });
    assert_eq!(guest.trouble(), None);
}
