//! The compressed tier between a window and its home nodes.

mod common;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use common::pinned::Pinned;
use common::{Home, PAGE, Sink, Source, available, await_that, options, page_of, soon, touch, window};
use weft_pager::{
    LOCAL_BYTES_MIN, LocalBudget, Options, Pager, PagerError, PrivatePages, PrivateSink, PrivateSource, RegionMode,
};
use weft_sys::pagemap::Pagemap;

const LOCAL_PAGES: u64 = LOCAL_BYTES_MIN / PAGE as u64;
/// Twice the budget.
const PAGES: u64 = 2 * LOCAL_PAGES;
/// Random words in a page that compresses four times, in one that compresses hardly twice, and in one that does not.
const QUARTER: usize = 120;
const HALF: usize = 280;
const ALL: usize = PAGE / 8;

fn small() -> Options {
    Options { local: LocalBudget::Bytes(LOCAL_BYTES_MIN), compresses: true, always_compresses: true, ..options() }
}

/// A page that begins with `word`, and has `random` words that follow from it.
fn content(word: u64, random: usize) -> Vec<u8> {
    let words = std::iter::successors(Some(word), |word| Some(next(*word)));
    let mut bytes: Vec<u8> = words.take(random).flat_map(u64::to_le_bytes).collect();
    bytes.resize(PAGE, 0);
    bytes
}

fn next(word: u64) -> u64 {
    (word ^ word >> 29).wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407)
}

fn fill(pager: &Pager, pages: u64, random: usize) {
    (0..pages).for_each(|page| page_of(pager, page).copy_from(&content(page + 1, random)));
}

fn read(pager: &Pager, page: u64) -> Vec<u8> {
    let mut bytes = vec![0; PAGE];
    page_of(pager, page).copy_to(&mut bytes);
    bytes
}

#[track_caller]
fn assert_filled(pager: &Pager, pages: u64, random: usize) {
    // An order without scans, and then one scan.
    for page in (0..pages).step_by(5).map(|step| step * 1237 % pages).chain(0..pages) {
        assert!(read(pager, page) == content(page + 1, random), "page {page}");
    }
}

fn uncompressed_pages(pager: &Pager) -> u64 {
    let (start, mut bytes) = (pager.span().base() as u64, 0);
    let found = |start: u64, end: u64| bytes += end - start;
    Pagemap::open().expect("page map").resident(start, start + pager.span().len() as u64, found).expect("scan");
    bytes / PAGE as u64
}

/// A private window over zeros, with a temporary region of `region_pages` if that is not 0.
fn private(pages: u64, region_pages: u64) -> Option<(Pager, Arc<Home>)> {
    let private = PrivatePages::new(Arc::new(Source(Home::fresh(pages))), pages);
    let temporary = Home::fresh(region_pages);
    if region_pages > 0 {
        private.add_region(
            Arc::new(Source(Arc::clone(&temporary))),
            Box::new(Sink(Arc::clone(&temporary))),
            region_pages,
        );
    }
    let (source, sink) = (PrivateSource(Arc::clone(&private)), PrivateSink(private));
    let bytes = pages * PAGE as u64;
    let made = Pager::private("r", bytes, Arc::new(source), sink, &small());
    Some((available(made)?, temporary))
}

#[test]
fn twice_the_budget_needs_no_lender() {
    let Some((pager, _)) = private(PAGES, 0) else { return };
    fill(&pager, PAGES, QUARTER);
    assert_filled(&pager, PAGES, QUARTER);
    await_that(|| uncompressed_pages(&pager) + pager.compressed().memory_bytes / PAGE as u64 <= LOCAL_PAGES);
    let compressed = pager.compressed();
    assert!(compressed.bytes > 3 * compressed.memory_bytes, "{compressed:?}");
}

#[test]
fn pages_that_do_not_fit_compressed_stay_whole() {
    for random in [HALF, ALL] {
        let Some((pager, _)) = private(PAGES, 0) else { return };
        fill(&pager, PAGES, random);
        assert_filled(&pager, PAGES, random);
        assert!(pager.compressed().memory_bytes <= LOCAL_BYTES_MIN, "{:?}", pager.compressed());
    }
}

#[test]
fn random_content_that_cannot_be_evicted_keeps_no_other_page_back() {
    let Some((pager, _)) = private(PAGES, 0) else { return };
    let random = |page: u64| if page < LOCAL_PAGES / 8 { ALL } else { 8 };
    (0..PAGES).for_each(|page| page_of(&pager, page).copy_from(&content(page + 1, random(page))));
    await_that(|| uncompressed_pages(&pager) + pager.compressed().memory_bytes / PAGE as u64 <= LOCAL_PAGES);
    (0..PAGES).for_each(|page| assert!(read(&pager, page) == content(page + 1, random(page)), "page {page}"));
}

#[test]
fn random_content_passes_through() {
    let home = Home::fresh(PAGES);
    let Some(pager) = window(&home, RegionMode::Exclusive, &small()) else { return };
    fill(&pager, PAGES, ALL);
    assert!(pager.counters().bytes_evicted.get() >= LOCAL_BYTES_MIN / 2);
    // Pages of zeros may have been fetched ahead, and have been evicted before they were written.
    assert!(pager.compressed().bytes < LOCAL_BYTES_MIN / 8, "{:?}", pager.compressed());
    assert_filled(&pager, PAGES, ALL);
}

#[test]
fn read_window_is_fetched_once() {
    for inline_faults in [false, true] {
        let home = Home::written(PAGES);
        let Some(pager) = window(&home, RegionMode::Read, &Options { inline_faults, ..small() }) else { return };
        (0..PAGES).for_each(|page| assert_eq!(touch(&pager, page), page));
        let sent = home.bytes_sent.load(Ordering::Relaxed);
        (0..PAGES).map(|step| step * 1237 % PAGES).for_each(|page| assert_eq!(touch(&pager, page), page));
        let again = (home.bytes_sent.load(Ordering::Relaxed) - sent) / PAGE as u64;
        assert!(again < PAGES / 4 && pager.counters().faults_compressed.get() > 0, "{again} pages came again");
    }
}

#[test]
fn flush_sends_compressed_pages_once_and_keeps_them() {
    let home = Home::fresh(PAGES);
    let Some(pager) = window(&home, RegionMode::Exclusive, &small()) else { return };
    fill(&pager, PAGES, 8);
    assert_eq!(pager.dirty_bytes().expect("scan"), PAGES * PAGE as u64);
    pager.flush(soon()).expect("flush");
    assert!(pager.compressed().bytes >= LOCAL_BYTES_MIN / 2, "{:?}", pager.compressed());
    assert_eq!((pager.dirty_bytes().expect("scan"), pager.flush(soon()).expect("flush")), (0, 0));
    let Some(reader) = window(&home, RegionMode::Read, &options()) else { return };
    assert_filled(&reader, PAGES, 8);
}

#[test]
fn refused_flush_keeps_compressed_pages_for_the_next() {
    let home = Home::fresh(PAGES);
    home.refuses_writes.store(true, Ordering::Relaxed);
    let Some(pager) = window(&home, RegionMode::Exclusive, &small()) else { return };
    fill(&pager, PAGES, QUARTER);
    let Err(PagerError::NotFlushed { unsent, .. }) = pager.flush(soon()) else { panic!("half of it was refused") };
    assert!(unsent > 0);
    home.refuses_writes.store(false, Ordering::Relaxed);
    pager.flush(soon()).expect("flush");
    let Some(reader) = window(&home, RegionMode::Read, &options()) else { return };
    assert_filled(&reader, PAGES, QUARTER);
}

#[test]
fn flush_has_every_write_from_before_it() {
    let home = Home::fresh(PAGES);
    let Some(pager) = window(&home, RegionMode::Exclusive, &small()) else { return };
    let versions: Vec<_> = (0..PAGES).map(|_| AtomicU64::new(0)).collect();
    let is_done = AtomicBool::new(false);
    let missed = std::thread::scope(|scope| {
        scope.spawn(|| {
            // It also reads, so that changed pages refault and are not written again.
            for word in std::iter::successors(Some(1), |word| Some(next(*word)))
                .take_while(|_| !is_done.load(Ordering::Relaxed))
            {
                let page = (word >> 32) % PAGES;
                let version = versions[page as usize].load(Ordering::Relaxed);
                assert_eq!(touch(&pager, page), version, "page {page}");
                if word >> 63 == 0 && version < 255 {
                    page_of(&pager, page).copy_from(&content(version + 1, QUARTER));
                    versions[page as usize].store(version + 1, Ordering::Release);
                }
            }
        });
        let missed = (0..8).map(|_| {
            let compressed = pager.counters().pages_compressed.get();
            await_that(|| pager.counters().pages_compressed.get() > compressed + LOCAL_PAGES / 2);
            let before: Vec<_> = versions.iter().map(|version| version.load(Ordering::Acquire)).collect();
            pager.flush(soon()).expect("flush");
            (0..PAGES).filter(|page| u64::from(home.first_byte(*page)) < before[*page as usize]).count()
        });
        let missed: usize = missed.sum();
        is_done.store(true, Ordering::Relaxed);
        missed
    });
    assert_eq!(missed, 0);
}

#[test]
fn dropped_pages_are_forgotten_and_their_memory_is_freed() {
    let Some((pager, _)) = private(PAGES, 0) else { return };
    fill(&pager, PAGES, QUARTER);
    common::discard(&pager, pager.span());
    await_that(|| pager.compressed().bytes == 0 && pager.compressed().memory_bytes <= 32 * PAGE as u64);
    assert!((0..PAGES).all(|page| touch(&pager, page) == 0));
}

#[test]
fn compressed_pages_follow_a_window_that_moves() {
    let Some(()) = common::userfaultfd() else { return };
    let Some((pager, _)) = private(PAGES, 0) else { return };
    fill(&pager, PAGES, QUARTER);
    let (len, flags) = (pager.span().len(), libc::MREMAP_MAYMOVE | libc::MREMAP_FIXED);
    let to = weft_sys::memory::Mapping::anonymous(len, true).expect("mapping").into_span();
    // SAFETY: both ranges are mapped, and nothing refers to the old one afterwards.
    assert_eq!(unsafe { libc::mremap(pager.span().base().cast(), len, len, flags, to.base()) }, to.base().cast());
    let mut bytes = vec![0; PAGE];
    for page in 0..PAGES {
        to.part(page as usize * PAGE, PAGE).expect("inside").copy_to(&mut bytes);
        assert!(bytes == content(page + 1, QUARTER), "page {page}");
    }
}

#[test]
fn calls_find_compressed_pages_while_the_lender_is_gone() {
    let home = Home::fresh(PAGES);
    let Some(pager) = window(&home, RegionMode::Exclusive, &small()) else { return };
    home.refuses_reads.store(true, Ordering::Relaxed);
    for version in [1, 1000] {
        let bytes: Vec<u8> = (0..PAGES).flat_map(|page| content(page + version, 1)).collect();
        pager.write(0, &bytes, soon()).expect("write");
        // Pages that were evicted in the moment of a call would fault, and then be asked of the lender.
        await_that(|| pager.resident_bytes().expect("count") <= LOCAL_BYTES_MIN);
        let mut found = vec![0; 64 * PAGE];
        pager.read(0, &mut found, soon()).expect("the pages are here");
        assert!(found == bytes[..found.len()]);
    }
}

#[test]
fn forgotten_pages_are_evicted_from_the_tier_too() {
    let home = Home::fresh(PAGES);
    let Some(pager) = window(&home, RegionMode::Exclusive, &small()) else { return };
    fill(&pager, PAGES, 8);
    await_that(|| pager.forget(0, PAGES * PAGE as u64).is_ok() && pager.compressed().bytes == 0);
    assert_eq!(uncompressed_pages(&pager), 0);
    assert_filled(&pager, PAGES, 8);
}

#[test]
fn temporary_region_holds_several_times_its_size() {
    const MANY: u64 = 6 * LOCAL_PAGES;
    let Some((pager, temporary)) = private(MANY, MANY / 2) else { return };
    for _ in 0..2 {
        fill(&pager, MANY, QUARTER);
    }
    await_that(|| pager.resident_bytes().expect("count") <= LOCAL_BYTES_MIN);
    let (sent, fetched) = (temporary.bytes_sent.load(Ordering::Relaxed), pager.counters().bytes_fetched.get());
    (0..MANY).for_each(|page| assert!(read(&pager, page) == content(page + 1, QUARTER), "page {page}"));
    let (sent, fetched) =
        (temporary.bytes_sent.load(Ordering::Relaxed) - sent, pager.counters().bytes_fetched.get() - fetched);
    assert!(sent > 0 && 2 * sent < fetched, "{sent} bytes crossed the link for {fetched}");
}

#[test]
fn damaged_slot_is_an_error_and_not_content() {
    let Some((pager, temporary)) = private(PAGES, PAGES) else { return };
    fill(&pager, PAGES, 8);
    await_that(|| pager.forget(0, PAGES * PAGE as u64).is_ok() && pager.compressed().bytes == 0);
    (0..PAGES).for_each(|slot| temporary.put(slot, 7));
    let refused = (0..PAGES).filter(|page| pager.prefetch(page * PAGE as u64, 1, soon()).is_err()).count();
    assert!(refused as u64 >= LOCAL_PAGES / 2, "{refused} pages were refused");
}

#[test]
fn scan_over_scattered_slots_is_read_ahead() {
    let Some((pager, _)) = private(PAGES, 2 * PAGES) else { return };
    // Every other page compresses, and so is evicted later than its neighbours.
    let random = |page: u64| [QUARTER, ALL][page as usize % 2];
    (0..PAGES).for_each(|page| page_of(&pager, page).copy_from(&content(page + 1, random(page))));
    await_that(|| pager.forget(0, PAGES * PAGE as u64).is_ok() && pager.compressed().bytes == 0);
    let before = pager.statistics().remote_faults;
    (0..PAGES).for_each(|page| assert!(read(&pager, page) == content(page + 1, random(page)), "page {page}"));
    let faults = pager.statistics().remote_faults - before;
    assert!(faults < PAGES / 4, "{faults} faults");
}

#[test]
fn tier_makes_capacity_for_pages_in_use_that_do_not_compress() {
    let Some((pager, _)) = private(2 * PAGES, 2 * PAGES) else { return };
    let hot = LOCAL_PAGES * 3 / 4;
    (hot..2 * PAGES).for_each(|page| page_of(&pager, page).copy_from(&content(page + 1, QUARTER)));
    assert!(pager.compressed().memory_bytes > LOCAL_BYTES_MIN / 3, "{:?}", pager.compressed());
    fill(&pager, hot, ALL);
    let word = std::cell::Cell::new(1);
    await_that(|| {
        for _ in 0..100 {
            touch(&pager, (word.replace(next(word.get())) >> 32) % hot);
        }
        pager.compressed().memory_bytes < LOCAL_BYTES_MIN / 3
    });
}

#[test]
fn pinned_page_is_not_compressed_and_its_writes_are_flushed() {
    const PINNED: u64 = 5;
    let Some(()) = common::userfaultfd() else { return };
    let home = Home::fresh(PAGES);
    let Some(pager) = window(&home, RegionMode::Exclusive, &small()) else { return };
    fill(&pager, PAGES, 8);
    // Pinning restores the page from the tier.
    let Some(mut pinned) = weft_sys::skipped_tests::or_skip(Pinned::new(page_of(&pager, PINNED))) else { return };
    let evict_others = || {
        let compressed = pager.counters().pages_compressed.get();
        await_that(|| {
            (PINNED + 1..PAGES).for_each(|page| assert_eq!(touch(&pager, page), page + 1));
            pager.counters().pages_compressed.get() > compressed + 2 * PAGES
        });
        await_that(|| pager.forget(0, 64 * PAGE as u64).is_ok());
    };
    pager.flush(soon()).expect("flush");
    evict_others();
    // If the page had been evicted, this would go to memory that is not in the window any more.
    pinned.read(&std::fs::File::open("/proc/self/exe").expect("this program"), page_of(&pager, PINNED));
    assert_eq!(&read(&pager, PINNED)[..4], b"\x7fELF");
    drop(pinned);
    evict_others();
    pager.flush(soon()).expect("flush");
    assert_eq!((&read(&pager, PINNED)[..4], home.first_byte(PINNED)), (&b"\x7fELF"[..], 0x7f));
}

#[test]
fn pages_in_use_stay_while_others_come_and_go() {
    const HOT: u64 = 256;
    const COLD_TOUCHES: u64 = 6 * LOCAL_PAGES;
    let Some((pager, _)) = private(2 * PAGES, 0) else { return };
    fill(&pager, 2 * PAGES, 8);
    // Every 32nd page is hot, so that no block is hot as a whole.
    let (mut word, mut refaults) = (1, 0);
    let pagemap = Pagemap::open().expect("page map");
    for _ in 0..COLD_TOUCHES {
        word = next(word);
        touch(&pager, (word >> 32) % (2 * PAGES));
        let hot = (word >> 16) % HOT * 32;
        let (start, mut is_here) = (page_of(&pager, hot).base() as u64, false);
        pagemap.resident(start, start + PAGE as u64, |_, _| is_here = true).expect("scan");
        refaults += u64::from(!is_here);
        touch(&pager, hot);
    }
    // In order of arrival, each would be evicted once while as many pages come as there is capacity for.
    let by_arrival = HOT * COLD_TOUCHES / LOCAL_PAGES;
    assert!(refaults < by_arrival * 3 / 4, "{refaults} faults on hot pages, {by_arrival} in order of arrival");
}
