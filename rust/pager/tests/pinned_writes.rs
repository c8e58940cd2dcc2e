//! Direct reads and io_uring write to pinned pages while those are evicted as fast as possible. No write may be lost.
//!
//! `EVICTIONS` sets how many pages are evicted in each race.

mod common;

use std::fs::{File, OpenOptions};
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use weft_page_removal::EvictionMethod;
use weft_pager::{Pager, RegionMode};
use weft_sys::memory::{Mapping, Span};
use weft_sys::reclaim::protection_keeps_pins;
use weft_sys::skipped_tests::{or_skip, with_features};
use weft_sys::uffd::{Features, Message, Uffd};

use common::pinned::Pinned;
use common::{Home, PAGE, await_that, options, window};

/// The pages that are written and evicted, in pieces of which each read fills one.
const PAGES: usize = 256;
const PIECE_BYTES: usize = 8 * PAGE;
const PIECES: usize = PAGES * PAGE / PIECE_BYTES;
/// The file has this many pieces, each filled with its number.
const CONTENTS: usize = 251;
/// A race has at least so many reads.
const READS_MIN: u64 = 500;
const RACE_MAX: Duration = Duration::from_secs(900);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Writer {
    Direct,
    /// Registers its buffer for each read.
    BriefRing,
    /// Keeps one piece registered, and reads into that.
    LastingRing,
}

fn source_file(name: &str) -> Option<File> {
    let path = std::env::temp_dir().join(format!("weft-pinned-{}-{name}", std::process::id()));
    std::fs::write(&path, (0..CONTENTS).flat_map(|number| [number as u8; PIECE_BYTES]).collect::<Vec<_>>()).unwrap();
    let file = OpenOptions::new().read(true).custom_flags(libc::O_DIRECT).open(&path);
    std::fs::remove_file(path).unwrap();
    or_skip(file)
}

/// Reads into `memory` while `evict` is called again and again, until that has evicted enough. Returns whether a write was lost.
fn loses_a_write(writer: Writer, memory: Span, name: &str, mut evict: impl FnMut() -> u64 + Send) -> Option<bool> {
    let wanted: u64 = std::env::var("EVICTIONS").map_or(5_000, |count| count.parse().expect("a number"));
    let (file, began) = (source_file(&format!("{name}-{writer:?}"))?, Instant::now());
    let piece = |index: usize| memory.part(index * PIECE_BYTES, PIECE_BYTES).expect("inside");
    let (evicted, is_over) = (AtomicU64::new(0), AtomicBool::new(false));
    // It outlives the evictions, which would otherwise take the buffer of a short race for a brief one.
    let mut ring = None;
    let mut write_and_check = || {
        ring = if writer == Writer::Direct { None } else { Some(or_skip(Pinned::new(piece(0)))?) };
        let (mut expected, mut found, mut reads) = ([0; PIECES], vec![0; PIECE_BYTES], 0);
        while evicted.load(Ordering::Relaxed) < wanted || reads < READS_MIN {
            assert!(began.elapsed() < RACE_MAX, "{evicted:?} evictions and {reads} reads");
            reads += 1;
            let (index, number) = (reads as usize % PIECES, reads as usize % CONTENTS);
            let (target, offset) = (if writer == Writer::LastingRing { 0 } else { index }, number * PIECE_BYTES);
            match &mut ring {
                // SAFETY: the piece is mapped and writable.
                None => unsafe {
                    let count = libc::pread(file.as_raw_fd(), piece(target).base().cast(), PIECE_BYTES, offset as i64);
                    assert_eq!(count, PIECE_BYTES as isize);
                },
                Some(ring) if writer == Writer::BriefRing => {
                    ring.unregister();
                    ring.register(piece(target)).expect("register");
                    ring.read_at(&file, offset as u64, piece(target));
                }
                Some(ring) => ring.read_at(&file, offset as u64, piece(target)),
            }
            expected[target] = number as u8;
            // The second one was written a round ago, and has probably been evicted since.
            for index in [target, (index + 1) % PIECES] {
                piece(index).copy_to(&mut found);
                if found != [expected[index]; PIECE_BYTES] {
                    return Some(true);
                }
            }
        }
        println!("{name}, {writer:?}: {reads} reads raced with {evicted:?} evictions");
        Some(false)
    };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                evicted.fetch_add(evict(), Ordering::Relaxed);
            }
        });
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(&mut write_and_check));
        is_over.store(true, Ordering::Relaxed);
        outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

fn paged_memory() -> Option<Pager> {
    let pager = window(&Home::fresh(PAGES as u64), RegionMode::Exclusive, &options())?;
    or_skip(if pager.serves_system_calls() { Ok(pager) } else { Err("faults in system calls are not served") })
}

fn evict_all(pager: &Pager) -> Result<u64, String> {
    pager.forget(0, (PAGES * PAGE) as u64).map(|bytes| bytes / PAGE as u64).map_err(|error| error.to_string())
}

/// Write-protects, copies and discards all pages, and then serves the faults for a moment.
fn copy_and_discard(uffd: &Uffd, memory: Span, copies: &mut [u8]) -> u64 {
    let (base, mut present) = (memory.base() as u64, Vec::new());
    uffd.protect(base, memory.len(), true).expect("protect");
    memory.each_present_page(|index| present.push(index)).expect("mapped");
    for index in &present {
        memory.part(index * PAGE, PAGE).expect("inside").copy_to(&mut copies[index * PAGE..][..PAGE]);
    }
    memory.discard().expect("discard");
    let began = Instant::now();
    while began.elapsed() < Duration::from_millis(1) {
        if let Some(Message::Fault { address, .. }) = uffd.next().expect("read") {
            let first = (address - base) as usize / PIECE_BYTES * PIECE_BYTES;
            let _ = uffd.copy(base + first as u64, Span::of_const(&copies[first..][..PIECE_BYTES]), false);
            uffd.wake(address, PAGE).expect("wake");
        }
    }
    present.len() as u64
}

/// One test, because the rings of a process affect all its windows.
#[test]
fn eviction_loses_no_write_through_a_pin() {
    let is_refused = EvictionMethod::of_this_machine() == EvictionMethod::Copy && !protection_keeps_pins();
    for writer in [Writer::Direct, Writer::LastingRing, Writer::BriefRing] {
        let Some(pager) = paged_memory() else { return };
        if writer == Writer::BriefRing && is_refused {
            return check_refusal(&pager);
        }
        let lost = loses_a_write(writer, pager.span(), "weft", || evict_all(&pager).expect("eviction"));
        assert_ne!(lost, Some(true), "{writer:?}");
    }
}

/// This kernel cannot keep a buffer from being registered during an eviction.
fn check_refusal(pager: &Pager) {
    let piece = |index: usize| pager.span().part(index % PIECES * PIECE_BYTES, PIECE_BYTES).expect("inside");
    let Some(ring) = or_skip(Pinned::new(piece(0))) else { return };
    let count = AtomicU64::new(0);
    await_that(|| {
        ring.unregister();
        ring.register(piece(count.fetch_add(1, Ordering::Relaxed) as usize)).expect("register");
        evict_all(pager).is_err_and(|error| error.contains("io_uring") && error.contains("keep them registered"))
    });
}

/// Shows that the races can fail. This runs in a process of its own, because of its rings.
#[test]
fn plain_copy_and_discard_loses_writes() {
    if !common::is_child() {
        let (status, errors) = common::child("plain_copy_and_discard_loses_writes");
        eprint!("{errors}");
        return assert!(status.success());
    }
    for writer in [Writer::Direct, Writer::LastingRing, Writer::BriefRing] {
        let Some(uffd) = with_features(Features::WRITE_PROTECT).filter(Uffd::kernel_faults) else { return };
        let race = || {
            let (memory, mut copies) = (Mapping::missing(PAGES * PAGE, true).expect("mapping"), vec![0; PAGES * PAGE]);
            memory.span().keep_small().expect("advice");
            uffd.register(memory.span(), true).expect("register");
            loses_a_write(writer, memory.span(), "plain", || copy_and_discard(&uffd, memory.span(), &mut copies))
        };
        // A short race may lose nothing.
        assert!((0..100).any(|_| race() != Some(false)), "{writer:?}");
    }
}
