//! Pages that the program did not change are not sent.

mod common;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use weft_page_io::FetchError;
use weft_page_io::page_source::PageSink;
use weft_pager::{LOCAL_BYTES_MIN, LocalBudget, Options, Pager, RegionMode};
use weft_sys::memory::Span;

use common::{Home, PAGE, Sink, Source, available, await_that, options, page_of, soon, touch, window};

const PAGES: u64 = 8192;

fn small() -> Options {
    Options { local: LocalBudget::Bytes(LOCAL_BYTES_MIN), ..options() }
}

/// A window in which the last pages of a scan in order are resident.
fn scanned(home: &Arc<Home>) -> Option<Pager> {
    let pager = window(home, RegionMode::Exclusive, &small())?;
    for _ in 0..2 {
        assert!((0..PAGES).all(|page| touch(&pager, page) == page));
    }
    Some(pager)
}

fn write_word(pager: &Pager, page: u64, word: u64) {
    page_of(pager, page).copy_from(&word.to_le_bytes());
}

#[test]
fn reading_leaves_nothing_to_send() {
    let home = Home::written(PAGES);
    let Some(pager) = scanned(&home) else { return };
    // A page that was copied back while it was being evicted counts as written.
    let again = pager.counters().pages_brought_back.get() * PAGE as u64;
    assert!(pager.counters().bytes_evicted.get() <= again);
    assert!(pager.dirty_bytes().expect("scan") <= again);
    assert!(pager.flush(soon()).expect("flush") <= again);
    assert_eq!(pager.dirty_bytes().expect("scan"), 0);
    write_word(&pager, PAGES - 1, 7);
    assert_eq!(pager.dirty_bytes().expect("scan"), PAGE as u64);
    assert_eq!(pager.flush(soon()).expect("flush"), PAGE as u64);
}

/// New pages are always dirty, which must not make the pager expect writes to the pages that it fetches later.
fn assert_scan_after_fill_writes_nothing_back(page_at: impl Fn(u64, u64) -> u64) {
    let pages = 4 * PAGES;
    let Some(pager) = window(&Home::fresh(pages), RegionMode::Exclusive, &small()) else { return };
    (0..pages).map(|step| page_at(step, pages)).for_each(|page| write_word(&pager, page, page));
    pager.flush(soon()).expect("flush");
    let filled = pager.counters().bytes_evicted.get();
    assert!((0..pages).all(|page| touch(&pager, page) == page));
    // A page that was copied back during its eviction counts as dirty.
    let again = pager.counters().pages_brought_back.get() * PAGE as u64;
    let written = pager.counters().bytes_evicted.get() - filled;
    assert!(written <= again, "{written} bytes were written back");
}

#[test]
fn read_only_scan_after_a_random_fill_writes_nothing_back() {
    // Each page is created by its own write.
    assert_scan_after_fill_writes_nothing_back(|step, pages| step.reverse_bits() >> (u64::BITS - pages.ilog2()));
}

#[test]
fn read_only_scan_after_a_sequential_fill_writes_nothing_back() {
    // Most pages are created by readahead.
    assert_scan_after_fill_writes_nothing_back(|step, _| step);
}

/// The checksum that a page arrived with says nothing any more once its home has other content.
#[test]
fn page_that_is_changed_back_after_a_flush_is_sent() {
    let last = PAGES - 300..PAGES;
    for evicts in [false, true] {
        let home = Home::written(PAGES);
        let Some(pager) = scanned(&home) else { return };
        last.clone().for_each(|page| write_word(&pager, page, 0));
        pager.flush(soon()).expect("flush");
        assert!(last.clone().all(|page| home.first_byte(page) == 0));
        last.clone().for_each(|page| write_word(&pager, page, page));
        if evicts {
            pager.forget(last.start * PAGE as u64, 300 * PAGE as u64).expect("forget");
        }
        pager.flush(soon()).expect("flush");
        assert!(last.clone().all(|page| home.first_byte(page) == page as u8), "evicts: {evicts}");
    }
}

#[test]
fn page_that_is_changed_back_after_its_eviction_is_sent() {
    let last = PAGES - 300..PAGES;
    let home = Home::written(PAGES);
    let Some(pager) = scanned(&home) else { return };
    let forget = || pager.forget(last.start * PAGE as u64, 300 * PAGE as u64).expect("forget");
    for word in [|_| 0, |page| page] as [fn(u64) -> u64; 2] {
        last.clone().for_each(|page| write_word(&pager, page, word(page)));
        forget();
        // The eviction of some may have begun already.
        await_that(|| last.clone().all(|page| home.first_byte(page) == word(page) as u8));
        assert!(last.clone().all(|page| touch(&pager, page) == word(page)));
    }
}

#[test]
fn flush_beside_eviction_leaves_nothing_to_send() {
    let home = Home::written(PAGES);
    let Some(pager) = window(&home, RegionMode::Exclusive, &small()) else { return };
    for round in 0..32 {
        let first = round * 1024 % PAGES;
        assert!((first..first + 1024).all(|page| touch(&pager, page) == page));
        std::thread::scope(|scope| {
            scope.spawn(|| pager.forget(first * PAGE as u64, 1024 * PAGE as u64).expect("forget"));
            pager.flush(soon()).expect("flush");
        });
        pager.flush(soon()).expect("flush");
        assert_eq!(pager.dirty_bytes().expect("scan"), 0, "round {round}");
    }
}

/// How a test delays one write.
#[derive(Default)]
struct Delay {
    is_wanted: AtomicBool,
    has_begun: AtomicBool,
    is_over: AtomicBool,
}

/// Writes what it was given only after the program has done something else.
struct LateSink(Sink, Arc<Delay>);

impl PageSink for LateSink {
    fn write(&mut self, writes: &[(u64, Span)], deadline: Instant) -> Result<(), Vec<FetchError>> {
        let mut copies: Vec<Vec<u8>> = writes.iter().map(|(_, span)| vec![0; span.len()]).collect();
        writes.iter().zip(&mut copies).for_each(|((_, span), copy)| span.copy_to(copy));
        if self.1.is_wanted.swap(false, Ordering::SeqCst) {
            self.1.has_begun.store(true, Ordering::SeqCst);
            await_that(|| self.1.is_over.load(Ordering::SeqCst));
        }
        let copies: Vec<_> = writes.iter().zip(&mut copies).map(|((at, _), copy)| (*at, Span::of(copy))).collect();
        self.0.write(&copies, deadline)
    }

    fn write_unflushed(&mut self, writes: &[(u64, Span)], deadline: Instant) -> Result<(), Vec<FetchError>> {
        self.write(writes, deadline)
    }

    fn commit(&mut self, _deadline: Instant) -> Result<(), Vec<FetchError>> {
        Ok(())
    }
}

/// The program drops a page that is being sent and fetches it again before its home has the new content.
#[test]
fn page_that_was_dropped_while_it_was_sent_is_sent_again() {
    const DROPPED: u64 = 5;
    for evicts in [false, true] {
        let (home, delay) = (Home::written(PAGES), Arc::new(Delay::default()));
        let sink = LateSink(Sink(Arc::clone(&home)), Arc::clone(&delay));
        let (source, bytes) = (Arc::new(Source(Arc::clone(&home))), PAGES * PAGE as u64);
        let made = Pager::region("r-test", bytes, RegionMode::Exclusive, source, Some(Box::new(sink)), &[], &small());
        let Some(pager) = available(made) else { return };
        write_word(&pager, DROPPED, 99);
        delay.is_wanted.store(true, Ordering::SeqCst);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                if evicts {
                    pager.forget(DROPPED * PAGE as u64, PAGE as u64).expect("forget");
                } else {
                    pager.flush(soon()).expect("flush");
                }
            });
            await_that(|| delay.has_begun.load(Ordering::SeqCst));
            common::discard(&pager, page_of(&pager, DROPPED));
            assert_eq!(touch(&pager, DROPPED), DROPPED);
            delay.is_over.store(true, Ordering::SeqCst);
        });
        assert_eq!(home.first_byte(DROPPED), 99);
        write_word(&pager, DROPPED, DROPPED);
        pager.flush(soon()).expect("flush");
        assert_eq!(home.first_byte(DROPPED), DROPPED as u8, "evicts: {evicts}");
    }
}
