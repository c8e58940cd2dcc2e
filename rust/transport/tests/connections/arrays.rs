//! Arrays: many writers of single bytes, copies that are filled meanwhile, and grants that are out of date.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use proptest::prelude::*;
use weft_paging::stripes_and_bands::{Band, Layout};
use weft_sys::memory::Span;
use weft_transport::{
    ArrayAccess, ArrayChannel, ArrayError, Axis, ExtentLenders, FILL_BYTES_MAX, Identity, RegionSpec, Selection, Server,
};
use weft_wire::{Grant, Mode, Range, STRIPE_BYTES};

use crate::world::*;

const PARTS: u64 = 3;
const BYTES: u64 = PARTS * FILL_BYTES_MAX;

fn lender(name: &'static str, is_copy: bool) -> (&'static str, Server) {
    let server = Server::start(Identity::new(CLUSTER, SECRET, name, LENDER_LIFE), config(0)).expect("a port is free");
    let reserve = if is_copy { weft_transport::Store::reserve_copy } else { weft_transport::Store::reserve };
    reserve(server.store(), "r1", 0, BYTES, 1).expect("memory for the extent");
    (name, server)
}

type Lenders<'a> = &'a [&'a (&'static str, Server)];

fn access(generation: u64, replicas: Lenders<'_>, copies: Lenders<'_>) -> Arc<ArrayAccess> {
    let names = |list: Lenders<'_>| list.iter().map(|(name, _)| ((*name).to_owned(), LENDER_LIFE)).collect();
    let bands = vec![Band { first_stripe: 0, stripes: BYTES / STRIPE_BYTES, extents: vec![0] }];
    let spec = RegionSpec {
        layout: Layout::new(STRIPE_BYTES, bands).unwrap(),
        extents: vec![ExtentLenders { replicas: names(replicas), copies: names(copies) }],
        addresses: replicas.iter().chain(copies).map(|(name, server)| ((*name).to_owned(), server.address())).collect(),
        grant: mint(&Grant { mode: Mode::Shared, generation, ..plain_grant() }),
    };
    Arc::new(ArrayAccess::new(spec, false, &Arc::new(borrower()), &options()))
}

fn write(access: &Arc<ArrayAccess>, offset: u64, bytes: &[u8]) -> Result<(), ArrayError> {
    ArrayChannel::default().write(access, run(offset, bytes.len()), 0, Span::of_const(bytes))
}

fn read(access: &Arc<ArrayAccess>, offset: u64, length: u64) -> Result<Vec<u8>, ArrayError> {
    let mut bytes = vec![0xEE; length as usize];
    let mut channel = ArrayChannel::default();
    let unconfirmed = channel.read(access, run(offset, bytes.len()), 0, Span::of(&mut bytes))?;
    channel.confirm(access, &unconfirmed).map(|()| bytes)
}

fn refusal<T>(result: Result<T, ArrayError>) -> (String, &'static str) {
    let Err(ArrayError::Lender { cause, .. }) = result else { panic!("no lender refused it") };
    (cause.node, cause.code)
}

/// Writes and fills near the starts of the parts, so that they meet each other, the edges of pages, and those of parts.
fn writes() -> impl Strategy<Value = Vec<(u64, usize, u8, bool)>> {
    let offset = (0..PARTS, 0..12_288_u64).prop_map(|(part, at)| (part * FILL_BYTES_MAX + at).saturating_sub(4_096));
    prop::collection::vec((offset, prop_oneof![1..9_usize, 1..9_000_usize], 0..3_u8, any::<bool>()), 0..4)
}

/// Three rows of strided runs around the end of a stripe, a part of them, and whether it is filled.
fn strided_writes() -> impl Strategy<Value = (u64, u64, u64, u64, (u64, u64), bool)> {
    (0..5_000_u64, 1..40_u64, 1..200_u64, 2..3_000_u64, (0..100_u64, 0..100_u64), any::<bool>())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn strided_write_changes_only_its_runs((before, run_bytes, gap, count, cut, is_fill) in strided_writes()) {
        let (source, copy) = (lender("source", false), lender("copy", true));
        let mut expected = pattern(2 * STRIPE_BYTES as usize, 3);
        write(&access(1, &[&source], &[]), 0, &expected).unwrap();
        let both = access(2, &[&source], &[&copy]);
        let fetched = read(&both, 0, FILL_BYTES_MAX).unwrap();
        let step = (run_bytes + gap).cast_signed();
        let axes = [Axis::Strided { count: 3, stride: -70_001 }, Axis::Strided { count, stride: step }];
        let selection = Selection { base: STRIPE_BYTES - before, axes: &axes, run_bytes };
        let start = cut.0.min(run_bytes * count);
        let length = 3 * run_bytes * count - start - cut.1.min(run_bytes * count);
        let (content, filling, mut channel) = (pattern(length as usize, 5), *b"abcdefgh", ArrayChannel::default());
        if is_fill {
            channel.fill(&both, selection, (start, length), filling).unwrap();
        } else {
            channel.write(&both, selection, start, Span::of_const(&content)).unwrap();
        }
        let offsets = selection.ranges(start, length).unwrap().flat_map(|range| range.offset..range.offset + range.length);
        for (offset, byte) in offsets.zip(content) {
            expected[offset as usize] = if is_fill { filling[offset as usize % 8] } else { byte };
        }
        let extent = copy.1.store().find("r1", 0).unwrap();
        extent.fill(0, &fetched).unwrap();
        extent.complete();
        for replica in [&source, &copy] {
            prop_assert!(read(&access(3, &[replica], &[]), 0, 2 * STRIPE_BYTES).unwrap() == expected);
        }
    }

    #[test]
    fn copy_has_every_write_whenever_it_came(steps in prop::collection::vec(writes(), 2 * PARTS as usize + 2)) {
        let (source, copy) = (lender("source", false), lender("copy", true));
        let (before, during) = (access(1, &[&source], &[]), access(2, &[&source], &[&copy]));
        let (mut steps, mut channel, mut expected) = (steps.into_iter(), ArrayChannel::default(), vec![0; BYTES as usize]);
        let mut write_some = |access: &Arc<ArrayAccess>| {
            for (offset, length, byte, is_fill) in steps.next().unwrap() {
                if is_fill {
                    channel.fill(access, run(offset, length), (0, length as u64), [byte; 8]).unwrap();
                } else {
                    channel.write(access, run(offset, length), 0, Span::of_const(&vec![byte; length])).unwrap();
                }
                expected[offset as usize..][..length].fill(byte);
            }
        };
        write_some(&before);
        let extent = copy.1.store().find("r1", 0).unwrap();
        for offset in (0..PARTS).map(|part| part * FILL_BYTES_MAX) {
            write_some(&during);
            let fetched = read(&during, offset, FILL_BYTES_MAX).unwrap();
            write_some(&during);
            extent.fill(offset, &fetched).unwrap();
        }
        write_some(&during);
        extent.complete();
        prop_assert!(read(&access(3, &[&copy], &[]), 0, BYTES).unwrap() == expected);
    }
}

#[test]
fn replica_that_was_given_up_does_not_serve_old_bytes() {
    let (old, kept) = (lender("old", false), lender("kept", false));
    let stale = access(1, &[&old, &kept], &[]);
    write(&stale, 5, &[1]).unwrap();
    write(&access(2, &[&kept], &[]), 5, &[2]).unwrap();
    assert_eq!(refusal(read(&stale, 5, 1)), ("kept".to_owned(), "stale_generation"));
    assert_eq!(refusal(write(&stale, 5, &[3])), ("kept".to_owned(), "stale_generation"));
}

#[test]
fn open_connection_is_refused_after_a_newer_grant_was_used() {
    let (old, kept) = (lender("old", false), lender("kept", false));
    let (stale, mut channel, mut byte) = (access(1, &[&old, &kept], &[]), ArrayChannel::default(), [0]);
    assert!(channel.read(&stale, run(5, 1), 0, Span::of(&mut byte)).unwrap().0.is_empty());
    let current = access(2, &[&kept], &[]);
    write(&current, 5, &[2]).unwrap();
    assert_eq!(refusal(channel.read(&stale, run(5, 1), 0, Span::of(&mut byte))).1, "stale_generation");
    assert!(channel.read(&current, run(5, 1), 0, Span::of(&mut byte)).unwrap().0.is_empty());
    assert_eq!(byte, [2]);
}

#[test]
fn idle_connections_serve_later_grants() {
    let (a, b, mut channel) = (lender("a", false), lender("b", false), ArrayChannel::default());
    for (generation, lender) in (1..).zip([&a, &b, &a, &a, &b]) {
        channel.write(&access(generation, &[lender], &[]), run(generation, 1), 0, Span::of_const(&[7])).unwrap();
    }
    for (_, server) in [&a, &b] {
        assert_eq!(server.counters().connections_accepted.load(Ordering::Relaxed), 1);
    }
    assert_eq!(read(&access(6, &[&a], &[]), 1, 5).unwrap(), [7, 0, 7, 7, 0]);
    let stale = channel.write(&access(5, &[&a], &[]), run(0, 1), 0, Span::of_const(&[7]));
    assert_eq!(refusal(stale).1, "stale_generation");
}

#[test]
fn digests_tell_unequal_stripes_and_take_zeros_for_unwritten() {
    let (a, b) = (lender("a", false), lender("b", false));
    write(&access(1, &[&a], &[]), 0, &[0; 9_000]).unwrap();
    write(&access(1, &[&a], &[]), 2 * STRIPE_BYTES, &[1]).unwrap();
    write(&access(1, &[&b], &[]), 2 * STRIPE_BYTES + 4_096, &[1]).unwrap();
    let both = access(1, &[&a, &b], &[]);
    write(&both, STRIPE_BYTES + 7, &[3]).unwrap();
    assert_eq!(ArrayChannel::default().unequal_stripes(&both, &[0, 1, 2, 3]).unwrap(), [2]);
}

#[test]
fn million_single_bytes_pass_without_a_deadlock() {
    let a = lender("a", false);
    let (access, mut channel, content) = (access(1, &[&a], &[]), ArrayChannel::default(), pattern(1 << 20, 1));
    let axes = [Axis::Strided { count: 1 << 20, stride: -11 }];
    let (selection, mut found) = (Selection { base: BYTES - 1, axes: &axes, run_bytes: 1 }, vec![0; 1 << 20]);
    channel.write(&access, selection, 0, Span::of_const(&content)).unwrap();
    assert!(channel.read(&access, selection, 0, Span::of(&mut found)).unwrap().0.is_empty());
    assert!(found == content);
    let mut last = [0; 12];
    let extent = a.1.store().find("r1", 0).unwrap();
    extent.part(Range { offset: BYTES - 12, length: 12 }).unwrap().copy_to(&mut last);
    assert_eq!(last, [content[1], 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, content[0]]);
    assert!(matches!(read(&access, BYTES - 1, 2), Err(ArrayError::OutOfRange)));
}
