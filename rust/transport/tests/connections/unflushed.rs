//! Writes that were not flushed end with their attachment.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use proptest::prelude::*;
use weft_page_io::page_source::PageSink;
use weft_paging::stripes_and_bands::{Band, Layout};
use weft_sys::memory::Span;
use weft_transport::{ExtentLenders, RegionSource, RegionSpec, Server};

use crate::reading::reader_of;
use crate::world::*;

const PAGE: usize = 4096;
const PAGES: usize = EXTENT_BYTES as usize / PAGE;

/// The region as an attachment of this generation sees it.
fn source(server: &Server, generation: u64) -> RegionSource {
    let bands = vec![Band { first_stripe: 0, stripes: EXTENT_BYTES / (2 << 20), extents: vec![0] }];
    let mut grant = plain_grant();
    grant.generation = generation;
    let spec = RegionSpec {
        layout: Layout::new(2 << 20, bands).unwrap(),
        extents: vec![ExtentLenders::single("lender", LENDER_LIFE)],
        addresses: vec![("lender".to_owned(), server.address())],
        grant: mint(&grant),
    };
    RegionSource::new(spec, Arc::new(borrower()), options())
}

/// The first byte of every page.
fn content(source: &RegionSource) -> Vec<u8> {
    let mut channel = reader_of(source);
    let mut found = Vec::new();
    for first in (0..PAGES).step_by(64) {
        let mut landing = vec![0u8; 64 * PAGE];
        channel.read(first as u64, Span::of(&mut landing), soon()).unwrap();
        found.extend(landing.iter().step_by(PAGE));
    }
    found
}

fn fill(sink: &mut dyn PageSink, model: &mut [u8], page: usize, count: usize, byte: u8, flushes: bool) {
    let bytes = vec![byte; count * PAGE];
    let writes = [((page * PAGE) as u64, Span::of_const(&bytes))];
    if flushes { sink.write(&writes, soon()) } else { sink.write_unflushed(&writes, soon()) }.unwrap();
    model[page..page + count].fill(byte);
}

#[test]
fn lender_keeps_one_stripe_at_a_time() {
    let server = lender();
    let mut sink = source(&server, 1).sink();
    let mut model = vec![0; PAGES];
    fill(&mut sink, &mut model, 0, PAGES, 1, true);
    sink.commit(soon()).unwrap();
    let requests = || server.counters().messages.load(Ordering::Relaxed);
    let before = requests();
    // These pages lie in both stripes of the extent. Between two requests, the lender can answer others.
    fill(&mut sink, &mut model, PAGES / 2 - 1, 2, 2, false);
    assert_eq!(requests() - before, 2);
}

fn runs() -> impl Strategy<Value = Vec<(usize, usize, u8)>> {
    prop::collection::vec((0..PAGES, 1usize..200, any::<u8>()), 0..6)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]
    #[test]
    fn newer_attachment_sees_the_last_flush(flushed in runs(), unflushed in runs(), commits in any::<bool>()) {
        let server = lender();
        let mut model = vec![0u8; PAGES];
        let first = source(&server, 1);
        let mut sink = first.sink();
        for (page, count, byte) in flushed {
            fill(&mut sink, &mut model, page, count.min(PAGES - page), byte, true);
        }
        sink.commit(soon()).unwrap();
        let mut later = model.clone();
        for (page, count, byte) in unflushed {
            fill(&mut sink, &mut later, page, count.min(PAGES - page), byte, false);
        }
        prop_assert_eq!(content(&first), later.clone());
        if commits {
            sink.commit(soon()).unwrap();
            model = later;
        }
        let second = source(&server, 2);
        prop_assert_eq!(content(&second), model);
        prop_assert!(!second.is_torn(soon()).unwrap());
    }
}

#[test]
fn interrupted_flush_is_reported_until_the_next() {
    let server = lender();
    let mut model = vec![0u8; PAGES];
    let mut sink = source(&server, 1).sink();
    fill(&mut sink, &mut model, 3, 5, 7, true);
    assert!(server.store().raise_generation("r1", 2, Duration::from_secs(1)));
    let second = source(&server, 2);
    assert!(second.is_torn(soon()).unwrap());
    let mut sink = second.sink();
    fill(&mut sink, &mut model, 3, 5, 8, true);
    sink.commit(soon()).unwrap();
    assert!(!second.is_torn(soon()).unwrap());
}

#[test]
fn stale_writer_keeps_and_commits_nothing() {
    let server = lender();
    let mut model = vec![0u8; PAGES];
    let mut stale = source(&server, 1).sink();
    fill(&mut stale, &mut model, 0, 2, 1, false);
    assert_eq!(content(&source(&server, 2)), vec![0; PAGES]);
    let errors = stale.commit(soon()).unwrap_err();
    assert_eq!(errors[0].code, "stale_generation");
}
