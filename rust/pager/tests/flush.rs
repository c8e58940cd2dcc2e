//! Flushing sends every written page home, and nothing else.

mod common;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use proptest::prelude::*;
use weft_page_io::FetchError;
use weft_page_io::page_source::PageSink;
use weft_pager::{Pager, PagerError, RegionMode};
use weft_sys::memory::Span;

use common::pinned::Pinned;
use common::*;

fn look_at(pager: &Pager, pages: std::ops::Range<u64>) {
    for page in pages {
        let _ = touch(pager, page);
    }
}

#[test]
fn flush_sends_only_written_pages() {
    let home = Home::written(256);
    home.forget(7);
    let Some(pager) = window(&home, RegionMode::Exclusive, &options()) else { return };
    look_at(&pager, 0..64);
    for page in [3, 4, 5, 7, 200] {
        write_byte(&pager, page, 250);
    }
    assert_eq!(pager.flush(soon()).expect("flush"), 5 * PAGE as u64);
    assert_eq!([2, 3, 4, 5, 6, 7, 200].map(|page| home.first_byte(page)), [2, 250, 250, 250, 6, 250, 250]);
    assert_eq!(pager.flush(soon()).expect("flush"), 0);
    write_byte(&pager, 4, 251);
    assert_eq!(pager.flush(soon()).expect("flush"), PAGE as u64);
    assert_eq!(home.first_byte(4), 251);
}

#[test]
fn pages_only_read_are_not_flushed() {
    let home = Home::written(256);
    (100..120).for_each(|page| home.forget(page));
    let Some(pager) = window(&home, RegionMode::Exclusive, &options()) else { return };
    look_at(&pager, 0..40);
    look_at(&pager, 100..120);
    pager.prefetch(0, 256 * PAGE as u64, soon()).expect("prefetch");
    assert_eq!(pager.flush(soon()).expect("flush"), 0);
}

#[test]
fn pages_written_without_fetch_are_flushed() {
    let home = Home::fresh(64);
    let Some(pager) = window(&home, RegionMode::Exclusive, &options()) else { return };
    pager.write(8 * PAGE as u64, &[5; 3 * PAGE], soon()).expect("write");
    assert_eq!(pager.flush(soon()).expect("flush"), 3 * PAGE as u64);
    assert_eq!((home.first_byte(8), home.first_byte(10), home.asked().len()), (5, 5, 0));
}

#[test]
fn failed_flush_keeps_pages_dirty() {
    let home = Home::written(64);
    let Some(pager) = window(&home, RegionMode::Exclusive, &options()) else { return };
    for page in [1, 10, 20, 30] {
        write_byte(&pager, page, 240);
    }
    home.refuses_writes.store(true, Ordering::Relaxed);
    let result = pager.flush(soon());
    let Err(PagerError::NotFlushed { flushed: 0, unsent, errors }) = result else { panic!("{result:?}") };
    assert_eq!((unsent, errors.len(), errors[0].node.as_str()), (4 * PAGE as u64, 1, "even"));
    assert_eq!(pager.unsent_bytes(), 4 * PAGE as u64);
    write_byte(&pager, 40, 240);
    home.refuses_writes.store(false, Ordering::Relaxed);
    assert_eq!(pager.flush(soon()).expect("flush"), 5 * PAGE as u64);
    assert_eq!([1, 10, 20, 30, 40].map(|page| home.first_byte(page)), [240; 5]);
    assert_eq!((pager.unsent_bytes(), pager.flush(soon()).expect("flush")), (0, 0));
}

#[test]
fn flush_reaches_healthy_homes_when_one_is_gone() {
    let home = Home::written(4 * STRETCH_PAGES);
    let Some(pager) = window(&home, RegionMode::Exclusive, &options()) else { return };
    let [even, odd, even_too, odd_too] = [3, STRETCH_PAGES + 3, 2 * STRETCH_PAGES + 3, 3 * STRETCH_PAGES + 3];
    for page in [even, odd, even_too, odd_too] {
        write_byte(&pager, page, 240);
    }
    home.refuses_writes.store(true, Ordering::Relaxed);
    let result = pager.flush(soon());
    assert!(matches!(&result, Err(PagerError::NotFlushed { flushed: 8192, unsent: 8192, .. })), "{result:?}");
    assert_eq!([odd, odd_too].map(|page| home.first_byte(page)), [240; 2]);
    home.refuses_writes.store(false, Ordering::Relaxed);
    assert_eq!(pager.flush(soon()).expect("flush"), 2 * PAGE as u64);
    assert_eq!([even, even_too].map(|page| home.first_byte(page)), [240; 2]);
}

#[test]
fn writes_through_pins_are_flushed() {
    let home = Home::written(64);
    let Some(pager) = window(&home, RegionMode::Exclusive, &options()) else { return };
    if !pager.serves_system_calls() {
        touch(&pager, 5);
    }
    let Some(mut pinned) = weft_sys::skipped_tests::or_skip(Pinned::new(page_of(&pager, 5))) else { return };
    [5, 6].into_iter().for_each(|page| write_byte(&pager, page, 100));
    assert_eq!(pager.flush(soon()).expect("flush"), 2 * PAGE as u64);
    assert_eq!(pager.flush(soon()).expect("nothing changed"), 0);
    assert_eq!(
        pager.counters().pages_compared.get(),
        u64::from(common::moves_pages()),
        "only one of the two is pinned"
    );
    let file = std::fs::File::open("/proc/self/exe").expect("this program");
    pinned.read(&file, page_of(&pager, 5));
    assert_eq!(touch(&pager, 5).to_le_bytes()[0], 0x7f, "a program begins with 0x7f");
    drop(pinned);
    assert_eq!(pager.flush(soon()).expect("flush"), PAGE as u64);
    assert_eq!((home.first_byte(5), home.first_byte(6)), (0x7f, 100));
}

#[test]
fn dropped_dirty_page_is_not_flushed() {
    let home = Home::written(64);
    let Some(pager) = window(&home, RegionMode::Exclusive, &options()) else { return };
    write_byte(&pager, 5, 99);
    write_byte(&pager, 6, 99);
    home.refuses_writes.store(true, Ordering::Relaxed);
    assert!(pager.flush(soon()).is_err());
    home.refuses_writes.store(false, Ordering::Relaxed);
    discard(&pager, page_of(&pager, 5));
    assert_eq!(pager.flush(soon()).expect("flush"), PAGE as u64);
    assert_eq!((home.first_byte(5), home.first_byte(6), touch(&pager, 5)), (5, 99, 5));
}

/// A home node that refuses every write with this code.
struct Refusing(&'static str);

impl PageSink for Refusing {
    fn write(&mut self, _: &[(u64, Span)], _: Instant) -> Result<(), Vec<FetchError>> {
        Err(vec![FetchError { node: "a".to_owned(), code: self.0, detail: String::new(), temporary: true }])
    }

    fn write_unflushed(&mut self, writes: &[(u64, Span)], deadline: Instant) -> Result<(), Vec<FetchError>> {
        self.write(writes, deadline)
    }

    fn commit(&mut self, _: Instant) -> Result<(), Vec<FetchError>> {
        Ok(())
    }
}

#[test]
fn expired_grant_is_not_the_home_nodes_fault() {
    for (code, refusing) in [("disconnected", &["a"][..]), ("grant_expired", &[])] {
        let (home, sink) = (Home::written(64), Some(Box::new(Refusing(code)) as Box<dyn PageSink>));
        let source = Arc::new(Source(Arc::clone(&home)));
        let made = Pager::region("r", 64 * PAGE as u64, RegionMode::Exclusive, source, sink, &[], &options());
        let Some(pager) = available(made) else { return };
        write_byte(&pager, 5, 99);
        assert!(pager.flush(soon()).is_err());
        assert_eq!(pager.take_refusing(), refusing);
    }
}

/// Home nodes that accept everything, and note until when they may take for it.
struct Noting(Arc<Mutex<Vec<Instant>>>);

impl PageSink for Noting {
    fn write(&mut self, _: &[(u64, Span)], deadline: Instant) -> Result<(), Vec<FetchError>> {
        self.0.lock().unwrap().push(deadline);
        Ok(())
    }

    fn write_unflushed(&mut self, writes: &[(u64, Span)], deadline: Instant) -> Result<(), Vec<FetchError>> {
        self.write(writes, deadline)
    }

    fn commit(&mut self, _: Instant) -> Result<(), Vec<FetchError>> {
        Ok(())
    }
}

#[test]
fn patient_flush_gives_each_part_its_time() {
    const PAGES: u64 = 4096;
    let (home, deadlines) = (Home::fresh(PAGES), Arc::default());
    let sink = Some(Box::new(Noting(Arc::clone(&deadlines))) as Box<dyn PageSink>);
    let source = Arc::new(Source(home));
    let made = Pager::region("r", PAGES * PAGE as u64, RegionMode::Exclusive, source, sink, &[], &options());
    let Some(pager) = available(made) else { return };
    let flushed = |byte: u8, flush: &dyn Fn() -> Result<u64, PagerError>| {
        pager.write(0, &vec![byte; PAGES as usize * PAGE], soon()).expect("write");
        assert_eq!(flush().expect("flush"), PAGES * PAGE as u64);
        std::mem::take(&mut *deadlines.lock().unwrap())
    };
    let deadline = soon();
    let parts = flushed(7, &|| pager.flush(deadline));
    assert!(parts.len() > 1 && parts.iter().all(|each| *each == deadline), "{parts:?}");
    let parts = flushed(8, &|| pager.flush_patiently(Duration::from_secs(10)));
    assert!(parts.len() > 1 && parts.is_sorted_by(|one, next| one < next), "{parts:?}");
}

#[test]
fn flush_loses_no_concurrent_write() {
    let home = Home::written(256);
    let Some(pager) = window(&home, RegionMode::Exclusive, &options()) else { return };
    let (stop, writes) = (AtomicBool::new(false), AtomicU64::new(0));
    let last = std::thread::scope(|scope| {
        let writers: Vec<_> = (0..3u64)
            .map(|writer| {
                let (pager, stop, writes) = (&pager, &stop, &writes);
                scope.spawn(move || {
                    let mut last = vec![0u8; 256];
                    let mut step = writer;
                    while !stop.load(Ordering::Relaxed) {
                        step = step.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                        let page = (step >> 33) % 85 * 3 + writer;
                        last[page as usize] = last[page as usize].wrapping_add(1).max(1);
                        write_byte(pager, page, last[page as usize]);
                        writes.fetch_add(1, Ordering::Relaxed);
                    }
                    last
                })
            })
            .collect();
        // Only a flush that had pages to send, and during which a writer ran, counts.
        let (began, mut raced) = (Instant::now(), 0);
        while raced < 60 && began.elapsed() < Duration::from_secs(120) {
            let before = writes.load(Ordering::Relaxed);
            let sent = pager.flush(soon()).expect("flush");
            raced += u32::from(sent > 0 && writes.load(Ordering::Relaxed) > before);
        }
        stop.store(true, Ordering::Relaxed);
        assert_eq!(raced, 60, "too few flushes raced with a write");
        writers.into_iter().map(|writer| writer.join().expect("no panic")).collect::<Vec<_>>()
    });
    pager.flush(soon()).expect("flush");
    for page in 0..255u64 {
        let written = last[(page % 3) as usize][page as usize];
        if written != 0 {
            assert_eq!(home.first_byte(page), written, "page {page}");
        }
    }
}

#[derive(Clone, Debug)]
enum Step {
    Write(u64, u8),
    WriteWhole(u64, u64, u8),
    Read(u64),
    Prefetch(u64, u64),
    Drop(u64, u64),
    Flush,
    FlushInVain,
}

fn changed(here: &[u8], there: &[u8]) -> usize {
    here.iter().zip(there).filter(|(here, there)| here != there).count()
}

fn step() -> impl Strategy<Value = Step> {
    const PAGES: u64 = 24;
    prop_oneof![
        4 => (0..PAGES, 1u8..).prop_map(|(page, byte)| Step::Write(page, byte)),
        2 => (0..PAGES - 4, 1..4u64, 1u8..).prop_map(|(page, pages, byte)| Step::WriteWhole(page, pages, byte)),
        2 => (0..PAGES).prop_map(Step::Read),
        1 => (0..PAGES - 8, 1..8u64).prop_map(|(page, pages)| Step::Prefetch(page, pages)),
        2 => (0..PAGES - 4, 1..4u64).prop_map(|(page, pages)| Step::Drop(page, pages)),
        2 => Just(Step::Flush),
        1 => Just(Step::FlushInVain),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]
    #[test]
    fn window_and_home_match_a_simple_model(steps in prop::collection::vec(step(), 1..60)) {
        let home = Home::fresh(24);
        (0..24).for_each(|page| if page % 3 != 0 { home.put(page, page as u8) });
        let Some(pager) = window(&home, RegionMode::Exclusive, &options()) else { return Ok(()) };
        // What the program should see, what the home node should have, and which pages have unsent writes.
        let mut here: Vec<u8> = (0..24).map(|page| home.first_byte(page)).collect();
        let mut there = here.clone();
        let mut dirty = [false; 24];
        for step in steps {
            match step {
                Step::Write(page, byte) => {
                    write_byte(&pager, page, byte);
                    (here[page as usize], dirty[page as usize]) = (byte, true);
                }
                Step::WriteWhole(page, pages, byte) => {
                    pager.write(page * PAGE as u64, &vec![byte; pages as usize * PAGE], soon()).expect("write");
                    for each in page..page + pages {
                        (here[each as usize], dirty[each as usize]) = (byte, true);
                    }
                }
                Step::Read(page) => prop_assert_eq!(touch(&pager, page) as u8, here[page as usize]),
                Step::Prefetch(page, pages) => {
                    pager.prefetch(page * PAGE as u64, pages * PAGE as u64, soon()).expect("prefetch");
                }
                Step::Drop(page, pages) => {
                    let span = pager.span().part(page as usize * PAGE, pages as usize * PAGE).expect("inside");
                    discard(&pager, span);
                    for each in page..page + pages {
                        (here[each as usize], dirty[each as usize]) = (there[each as usize], false);
                    }
                }
                Step::Flush => {
                    let count = dirty.iter().filter(|dirty| **dirty).count();
                    let flushed = pager.flush(soon()).expect("flush") as usize / PAGE;
                    // Checksums do not show a write of the same content.
                    let least = if common::moves_pages() { count } else { changed(&here, &there) };
                    prop_assert!((least..=count).contains(&flushed), "{} of {} pages", flushed, count);
                    there.clone_from(&here);
                    dirty = [false; 24];
                }
                Step::FlushInVain => {
                    home.refuses_writes.store(true, Ordering::Relaxed);
                    let any = dirty.iter().any(|dirty| *dirty);
                    let must_fail = if common::moves_pages() { any } else { changed(&here, &there) > 0 };
                    prop_assert!((must_fail..=any).contains(&pager.flush(soon()).is_err()));
                    home.refuses_writes.store(false, Ordering::Relaxed);
                    // Writes sent before the refusal have arrived, but stay dirty all the same.
                    (0..24).for_each(|page| there[page as usize] = home.first_byte(page));
                }
            }
            for page in 0..24u64 {
                prop_assert_eq!(home.first_byte(page), there[page as usize], "home, page {}", page);
            }
        }
        for page in 0..24u64 {
            prop_assert_eq!(touch(&pager, page) as u8, here[page as usize], "window, page {}", page);
        }
    }
}
