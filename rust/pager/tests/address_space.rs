//! Programs that drop, move and unmap parts of a window, and that fork.

mod common;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use common::*;
use weft_pager::{LOCAL_BYTES_MIN, LocalBudget, Options, Pager, Readahead, RegionMode};
use weft_paging::directory::{Owner, PageDirectory};
use weft_sys::memory::{Mapping, Span};

fn move_pages(pager: &Pager, first: u64, pages: usize, to: &Mapping) -> Span {
    let from = page_of(pager, first).base();
    // SAFETY: both ranges are whole mapped pages that nothing else uses while they move; `to` is consumed.
    let moved = unsafe {
        libc::mremap(
            from.cast(),
            pages * PAGE,
            pages * PAGE,
            libc::MREMAP_MAYMOVE | libc::MREMAP_FIXED,
            to.base().cast::<libc::c_void>(),
        )
    };
    assert_eq!(moved, to.base().cast(), "{}", std::io::Error::last_os_error());
    to.span()
}

fn unmap(span: Span) {
    // SAFETY: whole mapped pages that are no longer used.
    assert_eq!(unsafe { libc::munmap(span.base().cast(), span.len()) }, 0);
}

fn word(span: Span, page: usize) -> u64 {
    let mut word = [0u8; 8];
    span.part(page * PAGE, 8).expect("inside").copy_to(&mut word);
    u64::from_le_bytes(word)
}

#[test]
fn dropped_page_is_fetched_again() {
    let home = Home::written(64);
    let Some(pager) = window(&home, RegionMode::Private, &options()) else { return };
    write_byte(&pager, 8, 99);
    discard(&pager, page_of(&pager, 8));
    assert_eq!(touch(&pager, 8), 8);
    assert_eq!(pager.counters().events.get(), 1);
}

#[test]
fn dropped_claimed_page_is_zero_and_local() {
    let memory = Mapping::anonymous(8 * PAGE, true).expect("mapping");
    let directory = Arc::new(PageDirectory::new(8));
    let made = Pager::claim("guest", memory.span(), Arc::clone(&directory), None, &options());
    let Some(pager) = available(made) else { return };
    write_byte(&pager, 2, 5);
    discard(&pager, page_of(&pager, 2));
    assert_eq!((touch(&pager, 2), directory.get_owner(2)), (0, Owner::Local));
}

#[test]
fn dropped_page_ignores_copy_in_flight() {
    let home = Home::written(64);
    let options = Options { threads: 1, readahead: Readahead::None, ..options() };
    let Some(pager) = window(&home, RegionMode::Exclusive, &options) else { return };
    // The program writes page 3 while a prefetch of it is stalled, flushes, and drops it.
    home.stall(true);
    std::thread::scope(|scope| {
        let prefetch = scope.spawn(|| pager.prefetch(0, 8 * PAGE as u64, soon()));
        home.await_asked(1);
        pager.write(3 * PAGE as u64, &[77; PAGE], soon()).expect("write");
        pager.flush(soon()).expect("flush");
        discard(&pager, page_of(&pager, 3));
        home.stall(false);
        prefetch.join().expect("no panic").expect("prefetch");
    });
    assert_eq!(touch(&pager, 3).to_le_bytes(), [77; 8]);
}

#[test]
fn moved_pages_keep_content_and_still_fault() {
    let Some(()) = userfaultfd() else { return };
    let home = Home::written(64);
    let Some(pager) = window(&home, RegionMode::Private, &options()) else { return };
    write_byte(&pager, 10, 200);
    let destination = Mapping::anonymous(8 * PAGE, true).expect("mapping");
    let moved = move_pages(&pager, 8, 8, &destination);
    assert_eq!(word(moved, 2) & 0xFF, 200);
    assert_eq!(word(moved, 5), 13);
    assert_eq!(touch(&pager, 7), 7);
    assert_eq!(touch(&pager, 16), 16);
    let mut bytes = [0u8; 8];
    pager.read(9 * PAGE as u64, &mut bytes, soon()).expect("read by offset, wherever it is mapped");
    assert_eq!(u64::from_le_bytes(bytes), 9);
}

#[test]
fn writes_to_moved_pages_are_flushed() {
    let Some(()) = userfaultfd() else { return };
    let home = Home::written(64);
    let Some(pager) = window(&home, RegionMode::Exclusive, &options()) else { return };
    write_byte(&pager, 8, 50);
    let destination = Mapping::anonymous(4 * PAGE, true).expect("mapping");
    let moved = move_pages(&pager, 8, 4, &destination);
    moved.part(2 * PAGE, 1).expect("inside").copy_from(&[51]);
    assert_eq!(pager.flush(soon()).expect("flush"), 2 * PAGE as u64);
    assert_eq!((home.first_byte(8), home.first_byte(9), home.first_byte(10)), (50, 9, 51));
}

#[test]
fn window_works_after_partial_unmap() {
    let Some(()) = userfaultfd() else { return };
    let home = Home::written(64);
    let Some(pager) = window(&home, RegionMode::Read, &options()) else { return };
    unmap(page_of(&pager, 20));
    for page in (0..64).filter(|page| *page != 20) {
        assert_eq!(touch(&pager, page), page);
    }
    pager.prefetch(0, 64 * PAGE as u64, soon()).expect("what is mapped is there");
    assert!(pager.read(20 * PAGE as u64, &mut [0; 8], soon()).is_err());
}

/// Maps zeroed memory at an address that is free.
fn map_at(span: Span) -> bool {
    let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_FIXED_NOREPLACE;
    // SAFETY: the kernel refuses to replace memory that is mapped there.
    let mapped =
        unsafe { libc::mmap(span.base().cast(), span.len(), libc::PROT_READ | libc::PROT_WRITE, flags, -1, 0) };
    mapped == span.base().cast()
}

#[test]
fn memory_mapped_in_place_of_window_pages_keeps_its_content() {
    let Some(()) = userfaultfd() else { return };
    for mode in [RegionMode::Exclusive, RegionMode::Read] {
        let home = Home::written(8192);
        let local = LocalBudget::Bytes(LOCAL_BYTES_MIN);
        let options = Options { threads: 1, readahead: Readahead::None, local, ..options() };
        let Some(pager) = window(&home, mode, &options) else { return };
        let pager = Arc::new(pager);
        (0..8).for_each(|page| assert_eq!(touch(&pager, page), page));
        // While the fault loop is held up, it does not read that pages were unmapped.
        home.blocks.store(true, Ordering::Relaxed);
        let toucher = begin_to_touch(&pager, 40);
        home.await_asked(9);
        let part = pager.span().part(0, 8 * PAGE).expect("inside");
        let unmapper = begin(move || unmap(part));
        await_that(|| map_at(part));
        (0..8).for_each(|page| part.part(page * PAGE, 1).expect("inside").copy_from(&[77]));
        assert_eq!(pager.forget(0, 64 * PAGE as u64).expect("forget"), 0);
        assert!((0..8).all(|page| word(part, page) == 77), "{mode:?}");
        home.blocks.store(false, Ordering::Relaxed);
        assert_eq!(toucher.join().expect("no panic"), 40);
        unmapper.join().expect("no panic");
        unmap(part);
    }
}

#[test]
fn concurrent_drop_and_touch_read_correct_pages() {
    let home = Home::written(256);
    let Some(pager) = window(&home, RegionMode::Read, &options()) else { return };
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for round in 0..400u64 {
                let first = round * 37 % 250;
                discard(&pager, pager.span().part(first as usize * PAGE, 6 * PAGE).expect("inside"));
            }
            done.store(true, Ordering::Relaxed);
        });
        for offset in [0, 100] {
            let (pager, done) = (&pager, &done);
            scope.spawn(move || {
                while !done.load(Ordering::Relaxed) {
                    (0..256).map(|page| (page + offset) % 256).for_each(|page| assert_eq!(touch(pager, page), page));
                }
            });
        }
        while !done.load(Ordering::Relaxed) {
            pager.prefetch(0, 256 * PAGE as u64, soon()).expect("prefetch");
        }
    });
}

/// A program changes its address space while pages are evicted all the time.
#[test]
fn address_space_changes_under_eviction() {
    const PAGES: u64 = 8192;
    // Pages of one kind lie side by side; all others belong to the writer.
    const DROPPED: u64 = 4096;
    const MOVED: u64 = 4608;
    const UNMAPPED: u64 = 5120;
    const LOCKED: u64 = 5632;
    const EACH: usize = 256;
    let Some(()) = userfaultfd() else { return };
    let home = Home::written(PAGES);
    let options = Options { local: LocalBudget::Bytes(LOCAL_BYTES_MIN), ..options() };
    let Some(pager) = window(&home, RegionMode::Exclusive, &options) else { return };
    let write = |page: u64, word: u64| page_of(&pager, page).copy_from(&word.to_le_bytes());
    let destination = Mapping::anonymous(EACH * PAGE, true).expect("mapping");
    let evicted = || pager.counters().pages_evicted.get();
    let done = AtomicBool::new(false);
    let rounds = std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut round = 0;
            while !done.load(Ordering::Relaxed) {
                for page in 0..DROPPED {
                    assert_eq!(touch(&pager, page), if round == 0 { page } else { round + page }, "round {round}");
                    write(page, round + 1 + page);
                }
                round += 1;
            }
            round
        });
        (LOCKED..LOCKED + EACH as u64).for_each(|page| write(page, page + 7));
        let locked = page_of(&pager, LOCKED).base().cast();
        // SAFETY: the range is mapped; locking it changes no content.
        assert_eq!(unsafe { libc::mlock(locked, EACH * PAGE) }, 0, "{}", std::io::Error::last_os_error());
        (MOVED..MOVED + EACH as u64).for_each(|page| write(page, page + 8));
        let moved = move_pages(&pager, MOVED, EACH, &destination);
        unmap(pager.span().part(UNMAPPED as usize * PAGE, EACH * PAGE).expect("inside"));
        for round in 0..20 {
            let before = evicted();
            (0..EACH).for_each(|page| moved.part(page * PAGE, 8).expect("inside").copy_from(&[round; 8]));
            let dropped = pager.span().part(DROPPED as usize * PAGE, EACH * PAGE).expect("inside");
            discard(&pager, dropped);
            assert!((DROPPED..DROPPED + EACH as u64).all(|page| touch(&pager, page) == page));
            // SAFETY: the child only ends.
            unsafe {
                let child = libc::fork();
                if child == 0 {
                    libc::_exit(0);
                }
                assert_eq!(libc::waitpid(child, std::ptr::null_mut(), 0), child);
            }
            await_that(|| evicted() > before + 1000);
            assert!((0..EACH).all(|page| word(moved, page) == u64::from_le_bytes([round; 8])));
            assert!((LOCKED..LOCKED + EACH as u64).all(|page| touch(&pager, page) == page + 7));
        }
        done.store(true, Ordering::Relaxed);
        writer.join().expect("no update is lost")
    });
    pager.flush(soon()).expect("flush");
    assert!((0..DROPPED).all(|page| home.first_byte(page) == (rounds + page) as u8));
    assert!((MOVED..MOVED + EACH as u64).all(|page| home.first_byte(page) == 19));
    assert!((LOCKED..LOCKED + EACH as u64).all(|page| home.first_byte(page) == (page + 7) as u8));
}

#[test]
fn forked_child_does_not_get_the_window() {
    let home = Home::written(8);
    let Some(pager) = window(&home, RegionMode::Read, &options()) else { return };
    assert_eq!(touch(&pager, 1), 1);
    let page = page_of(&pager, 1).base();
    // SAFETY: the child makes system calls and touches one address, and takes no lock.
    let status = unsafe {
        let child = libc::fork();
        if child == 0 {
            libc::signal(libc::SIGSEGV, libc::SIG_DFL);
            let byte = page.read_volatile();
            libc::_exit(i32::from(byte));
        }
        let mut status = 0;
        assert_eq!(libc::waitpid(child, &raw mut status, 0), child);
        status
    };
    assert!(libc::WIFSIGNALED(status) && libc::WTERMSIG(status) == libc::SIGSEGV, "status {status:#x}");
    assert_eq!(touch(&pager, 2), 2);
}

#[test]
fn drop_in_forked_child_does_nothing() {
    let home = Home::written(8);
    let Some(pager) = window(&home, RegionMode::Read, &options()) else { return };
    // SAFETY: the child only runs the drop under test, which compares process ids and does nothing else there.
    unsafe {
        let child = libc::fork();
        if child == 0 {
            drop(std::ptr::read(&raw const pager));
            libc::_exit(0);
        }
        let mut status = 0;
        assert_eq!(libc::waitpid(child, &raw mut status, 0), child);
        assert_eq!(status, 0);
    }
    assert_eq!(touch(&pager, 3), 3);
}

/// If a mapping is split while `madvise` waits for its event, the kernel reports the rest of the range a second time.
#[test]
fn splitting_a_mapping_during_an_eviction_drops_no_page() {
    const PAGES: u64 = 64;
    let Some(()) = userfaultfd() else { return };
    if !weft_sys::reclaim::hiding_keeps_pins() {
        return weft_sys::skipped_tests::skip(
            "this kernel cannot keep a protected page, so the race aborts the process",
        );
    }
    let Some(pager) = window(&Home::fresh(PAGES), RegionMode::Exclusive, &options()) else { return };
    let half = pager.span().part(PAGES as usize / 2 * PAGE, PAGES as usize / 2 * PAGE).expect("inside");
    for round in 1..=200_u8 {
        discard(&pager, pager.span());
        pager.write(0, &vec![round; PAGES as usize * PAGE], soon()).expect("write");
        std::thread::scope(|scope| {
            let evicting = scope.spawn(|| pager.forget(0, PAGES * PAGE as u64).expect("forget"));
            while !evicting.is_finished() {
                half.allow_writing().expect("it is ours");
                std::thread::yield_now();
                half.make_read_only().expect("it is ours");
                std::thread::yield_now();
            }
        });
        // As the kernel does when it is short of memory.
        let _ = pager.span().reclaim();
        half.allow_writing().expect("it is ours");
        assert!((0..PAGES).all(|page| touch(&pager, page) as u8 == round), "round {round}");
    }
}
