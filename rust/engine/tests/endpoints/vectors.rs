//! Vectors of many adverts: if one of them is invalid, at any position and for any reason, nothing is written.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::world::*;
use weft_engine::{Direction, Part, Status};
use weft_sys::memory::Span;
use weft_wire::Advert;

on_every_transport! {
    vector_of_many_adverts_is_written
    forged_advert_writes_nothing
    withdrawn_advert_writes_nothing
    expired_advert_writes_nothing
    read_only_advert_posing_as_writable_writes_nothing
    advert_of_another_incarnation_writes_nothing
    false_size_writes_nothing
    refused_vector_names_the_part
    conflicting_adverts_are_refused_locally
    equivalent_adverts_are_treated_as_one
    cancelled_vector_does_not_overwrite_the_next
}

/// An owner's buffers of one size, each with its advert.
struct Owned {
    buffers: Vec<Vec<u8>>,
    registrations: Vec<u64>,
    adverts: Vec<Arc<Advert>>,
}

fn owned(pair: &Pair, count: usize, size: usize) -> Owned {
    let mut buffers = vec![vec![0u8; size]; count];
    let (registrations, adverts) = buffers.iter_mut().map(|buffer| advertise(&pair.owner, buffer, true)).unzip();
    Owned { buffers, registrations, adverts }
}

impl Owned {
    /// Revokes all adverts, then checks that every byte is still zero.
    fn judge_untouched(self, pair: &Pair) {
        for registration in &self.registrations {
            let _ = pair.owner.release(*registration);
        }
        for (index, buffer) in self.buffers.iter().enumerate() {
            assert!(buffer.iter().all(|byte| *byte == 0), "buffer {index} was written to");
        }
    }
}

/// Writes one buffer to each advert, with a blocking and a posted transfer. Both must be refused with the same code,
/// which is returned.
fn refused(pair: &Pair, adverts: &[Arc<Advert>], size: usize) -> &'static str {
    let mut data = vec![vec![0xee; size]; adverts.len()];
    let parts: Vec<Part> = adverts.iter().zip(&mut data).map(|(advert, bytes)| part(advert, 0, bytes)).collect();
    let waited = pair.other.move_now(&pair.to_owner, Direction::Write, &parts, soon()).expect_err("it was written");
    let posted = match pair.other.post(&pair.to_owner, Direction::Write, &parts, soon()) {
        Ok(posted) => failed(&posted),
        Err(failure) => failure.code,
    };
    assert_eq!(waited.code, posted);
    posted
}

fn altered(advert: &Arc<Advert>, alter: impl FnOnce(&mut Advert)) -> Arc<Advert> {
    let mut other = (**advert).clone();
    alter(&mut other);
    Arc::new(other)
}

/// The same advert with one bit of its authentication changed.
fn forged(advert: &Arc<Advert>) -> Arc<Advert> {
    altered(advert, |advert| {
        let mut grant = advert.grant.to_vec();
        *grant.last_mut().expect("a grant ends with its proof") ^= 1;
        advert.grant = grant.into();
    })
}

fn vector_of_many_adverts_is_written(pair: Pair) {
    let mut theirs = owned(&pair, 200, 5_000);
    let mut data: Vec<Vec<u8>> = (0..200).map(|index| pattern(3_000, index)).collect();
    for _ in 0..2 {
        let parts: Vec<Part> =
            theirs.adverts.iter().zip(&mut data).map(|(advert, bytes)| part(advert, 1_000, bytes)).collect();
        assert_eq!(pair.other.move_now(&pair.to_owner, Direction::Write, &parts, soon()), Ok(600_000));
        let posted = pair.other.post(&pair.to_owner, Direction::Write, &parts, soon()).unwrap();
        assert_eq!(ended(&posted), Status::Done(600_000));
    }
    for registration in std::mem::take(&mut theirs.registrations) {
        pair.owner.release(registration).unwrap();
    }
    for (buffer, bytes) in theirs.buffers.iter().zip(&data) {
        assert!(buffer[1_000..4_000] == *bytes && buffer[..1_000] == [0; 1_000] && buffer[4_000..] == [0; 1_000]);
    }
}

fn forged_advert_writes_nothing(pair: Pair) {
    let theirs = owned(&pair, 12, 400_000);
    for bad in [0, 5, 11] {
        let mut adverts = theirs.adverts.clone();
        adverts[bad] = forged(&adverts[bad]);
        assert_eq!(refused(&pair, &adverts, 400_000), "grant_forged", "advert {bad}");
    }
    theirs.judge_untouched(&pair);
}

fn withdrawn_advert_writes_nothing(pair: Pair) {
    let mut theirs = owned(&pair, 6, 100_000);
    // Let every lane open every advert.
    let mut zeros = vec![vec![0; 100_000]; 6];
    for _ in 0..8 {
        let parts: Vec<Part> =
            theirs.adverts.iter().zip(&mut zeros).map(|(advert, bytes)| part(advert, 0, bytes)).collect();
        pair.other.move_now(&pair.to_owner, Direction::Write, &parts, soon()).unwrap();
        ended(&pair.other.post(&pair.to_owner, Direction::Write, &parts, soon()).unwrap());
    }
    pair.owner.release(theirs.registrations.pop().expect("six")).unwrap();
    assert_eq!(refused(&pair, &theirs.adverts, 100_000), "extent_lost");
    theirs.judge_untouched(&pair);
}

fn expired_advert_writes_nothing(pair: Pair) {
    let mut theirs = owned(&pair, 2, 100_000);
    let registration = theirs.registrations[1];
    let shortly = pair.owner.advertise(registration, 0, 100_000, true, Duration::from_millis(1_500)).unwrap();
    theirs.adverts[1] = Arc::new(shortly);
    let ends = Instant::now() + Duration::from_millis(1_550);
    let mut zeros = vec![0; 100_000];
    let parts = [part(&theirs.adverts[1], 0, &mut zeros)];
    pair.other.move_now(&pair.to_owner, Direction::Write, &parts, soon()).unwrap();
    ended(&pair.other.post(&pair.to_owner, Direction::Write, &parts, soon()).unwrap());
    std::thread::sleep(ends.saturating_duration_since(Instant::now()));
    assert_eq!(refused(&pair, &theirs.adverts, 100_000), "grant_expired");
    theirs.judge_untouched(&pair);
}

fn read_only_advert_posing_as_writable_writes_nothing(pair: Pair) {
    let mut theirs = owned(&pair, 3, 100_000);
    let readable = pair.owner.advertise(theirs.registrations[2], 0, 100_000, false, Duration::from_secs(60)).unwrap();
    theirs.adverts[2] = altered(&Arc::new(readable), |advert| advert.writable = true);
    assert_eq!(refused(&pair, &theirs.adverts, 100_000), "read_only");
    // An advert whose grant was changed as well is forged.
    theirs.adverts[2] = altered(&theirs.adverts[2], |advert| {
        let mut grant = advert.grant.to_vec();
        (grant[4], grant[5]) = (2, 3);
        advert.grant = grant.into();
    });
    assert_eq!(refused(&pair, &theirs.adverts, 100_000), "grant_forged");
    theirs.judge_untouched(&pair);
}

fn advert_of_another_incarnation_writes_nothing(pair: Pair) {
    let theirs = owned(&pair, 3, 100_000);
    let mut adverts = theirs.adverts.clone();
    adverts[1] = altered(&adverts[1], |advert| advert.incarnation ^= 1);
    assert_eq!(refused(&pair, &adverts, 100_000), "extent_lost");
    // An advert of the client's own memory is valid, but not at this owner.
    let mut own = vec![0; 100_000];
    adverts[1] = advertise(&pair.other, &mut own, true).1;
    assert_eq!(refused(&pair, &adverts, 100_000), "extent_lost");
    theirs.judge_untouched(&pair);
}

fn false_size_writes_nothing(pair: Pair) {
    let size = 9 << 20;
    let mut theirs = owned(&pair, 1, size);
    let advert =
        pair.owner.advertise(theirs.registrations[0], 0, size as u64 - 1, true, Duration::from_secs(60)).unwrap();
    theirs.adverts[0] = altered(&Arc::new(advert), |advert| advert.size_bytes += 1);
    let mut data = vec![0xee; size];
    // A blocking call writes this in one frame; a posted transfer is cut into many.
    let waited =
        pair.other.move_now(&pair.to_owner, Direction::Write, &[part(&theirs.adverts[0], 0, &mut data)], soon());
    assert_eq!(waited.unwrap_err().code, "out_of_range");
    let posted = pair.other.post(&pair.to_owner, Direction::Write, &[part(&theirs.adverts[0], 0, &mut data)], soon());
    assert_eq!(failed(&posted.unwrap()), "out_of_range");
    theirs.judge_untouched(&pair);
}

fn refused_vector_names_the_part(pair: Pair) {
    let mut theirs = owned(&pair, 3, 1_000);
    let bad = forged(&theirs.adverts[1]);
    let mut data = vec![vec![7; 100]; 3];
    let mut parts: Vec<Part> =
        theirs.adverts.iter().zip(&mut data).map(|(advert, bytes)| part(advert, 300, bytes)).collect();
    parts[1].advert = bad;
    let region = Advert::region_id(theirs.adverts[1].buffer);
    let waited = pair.other.move_now(&pair.to_owner, Direction::Write, &parts, soon()).unwrap_err();
    assert_eq!((waited.code, waited.peer.as_str(), waited.offset), ("grant_forged", "owner", 300));
    assert_eq!(waited.region, region);
    let posted = pair.other.post(&pair.to_owner, Direction::Write, &parts, soon()).unwrap();
    let Status::Failed(failure) = ended(&posted) else { panic!("it was written") };
    assert_eq!((failure.code, failure.region, failure.offset), ("grant_forged", region, 300));
    parts[1].advert = Arc::clone(&theirs.adverts[1]);
    assert_eq!(pair.other.move_now(&pair.to_owner, Direction::Write, &parts, soon()), Ok(300));
    for registration in std::mem::take(&mut theirs.registrations) {
        pair.owner.release(registration).unwrap();
    }
    assert!(theirs.buffers.iter().all(|buffer| buffer[300..400] == [7; 100] && buffer[..300] == [0; 300]));
}

fn conflicting_adverts_are_refused_locally(pair: Pair) {
    let theirs = owned(&pair, 2, 1_000);
    for adverts in [[0, 1, 0], [0, 0, 1], [1, 0, 0], [1, 0, 1]] {
        let claims = [Arc::clone(&theirs.adverts[0]), forged(&theirs.adverts[0])];
        let adverts = adverts.map(|index: usize| Arc::clone(&claims[index]));
        assert_eq!(refused(&pair, &adverts, 100), "bad_argument");
    }
    theirs.judge_untouched(&pair);
}

fn equivalent_adverts_are_treated_as_one(pair: Pair) {
    let mut theirs = owned(&pair, 2, 1_000);
    let told = altered(&theirs.adverts[0], |advert| advert.size_bytes = 500);
    let adverts = [&theirs.adverts[0], &theirs.adverts[1], &told, &theirs.adverts[1]].map(Arc::clone);
    let mut data = [vec![1; 100], vec![2; 100], vec![3; 100], vec![4; 100]];
    let parts: Vec<Part> = adverts
        .iter()
        .zip(&mut data)
        .zip([0, 0, 100, 100])
        .map(|((advert, bytes), offset)| part(advert, offset, bytes))
        .collect();
    assert_eq!(pair.other.move_now(&pair.to_owner, Direction::Write, &parts, soon()), Ok(400));
    assert_eq!(ended(&pair.other.post(&pair.to_owner, Direction::Write, &parts, soon()).unwrap()), Status::Done(400));
    for registration in std::mem::take(&mut theirs.registrations) {
        pair.owner.release(registration).unwrap();
    }
    assert!(theirs.buffers[0][..100] == [1; 100] && theirs.buffers[0][100..200] == [3; 100]);
    assert!(theirs.buffers[1][..100] == [2; 100] && theirs.buffers[1][100..200] == [4; 100]);
}

fn cancelled_vector_does_not_overwrite_the_next(pair: Pair) {
    let mut theirs = owned(&pair, 40, 10_000);
    let mut data = vec![vec![0xee; 10_000]; 40];
    let mut cancelled = 0;
    for round in 0..40u64 {
        let parts: Vec<Part> =
            theirs.adverts.iter().zip(&mut data).map(|(advert, bytes)| part(advert, 0, bytes)).collect();
        let posted = pair.other.post(&pair.to_owner, Direction::Write, &parts, soon()).unwrap();
        std::thread::sleep(Duration::from_micros(round * 5));
        pair.other.cancel(&posted);
        cancelled += u32::from(ended(&posted) == Status::Cancelled);
    }
    // Whatever happened to each of them: the next transfer is complete, and nothing of the earlier ones lands over it.
    let mut last: Vec<Vec<u8>> = (0..40).map(|index| pattern(10_000, index)).collect();
    let parts: Vec<Part> = theirs.adverts.iter().zip(&mut last).map(|(advert, bytes)| part(advert, 0, bytes)).collect();
    let posted = pair.other.post(&pair.to_owner, Direction::Write, &parts, soon()).unwrap();
    assert_eq!(ended(&posted), Status::Done(400_000), "{cancelled} were taken back before");
    for registration in std::mem::take(&mut theirs.registrations) {
        pair.owner.release(registration).unwrap();
    }
    assert!(theirs.buffers.iter().zip(&last).all(|(buffer, bytes)| buffer == bytes));
}

#[test]
fn large_write_sends_an_inquiry_first() {
    let pair = pair_with(false);
    let theirs = owned(&pair, 2, 1_000);
    let reads = || pair.owner.server().counters().reads.load(Ordering::Relaxed);
    let mut bytes = vec![vec![0; 1_000]; 2];
    let parts: Vec<Part> =
        theirs.adverts.iter().zip(&mut bytes).map(|(advert, bytes)| part(advert, 0, bytes)).collect();
    let before = reads();
    pair.other.move_now(&pair.to_owner, Direction::Write, &parts[..1], soon()).unwrap();
    assert_eq!(reads() - before, 0, "one frame is checked as a whole");
    pair.other.move_now(&pair.to_owner, Direction::Write, &parts, soon()).unwrap();
    assert_eq!(reads() - before, 2);
    pair.other.move_now(&pair.to_owner, Direction::Read, &parts, soon()).unwrap();
    assert_eq!(reads() - before, 4, "reads need no inquiry: a failed one affects only the caller's memory");
}

/// Memory that local peers map is read and written without the kernel. After a refusal they can no longer access it.
#[test]
fn withdrawn_mapped_advert_writes_nothing() {
    let pair = pair_with(true);
    let lent: Vec<_> = (0..4).map(|_| pair.owner.allocate(64 << 10).unwrap()).collect();
    let (registrations, adverts): (Vec<u64>, Vec<Arc<Advert>>) = lent
        .iter()
        .map(|mapping| {
            let registration = pair.owner.memory().register(mapping.span()).unwrap();
            let lasts = Duration::from_secs(60);
            (registration, Arc::new(pair.owner.advertise(registration, 0, 64 << 10, true, lasts).unwrap()))
        })
        .unzip();
    let mut zeros = vec![vec![0; 64 << 10]; 4];
    let parts: Vec<Part> = adverts.iter().zip(&mut zeros).map(|(advert, bytes)| part(advert, 0, bytes)).collect();
    for _ in 0..4 {
        pair.other.move_now(&pair.to_owner, Direction::Write, &parts, soon()).unwrap();
        pair.other.move_now(&pair.to_owner, Direction::Read, &parts, soon()).unwrap();
        ended(&pair.other.post(&pair.to_owner, Direction::Write, &parts, soon()).unwrap());
    }
    pair.owner.release(registrations[2]).unwrap();
    assert_eq!(refused(&pair, &adverts, 64 << 10), "extent_lost");
    for mapping in &lent {
        let mut content = vec![1; 64 << 10];
        mapping.span().copy_to(&mut content);
        assert!(content.iter().all(|byte| *byte == 0), "it was written to");
    }
}

#[test]
fn blocking_vector_may_exceed_open_adverts() {
    const ADVERTS: usize = 5000;
    for ipc in [true, false] {
        let pair = pair_with(ipc);
        let memory: Vec<u8> = pattern(ADVERTS, 2);
        let span = Span::of_const(&memory);
        let registration = pair.owner.register(span).unwrap();
        let advert = |index: usize| {
            Arc::new(pair.owner.advertise(registration, index as u64, 1, false, Duration::from_secs(600)).unwrap())
        };
        let mut space = vec![0u8; ADVERTS];
        let parts: Vec<Part> =
            space.chunks_mut(1).enumerate().map(|(index, byte)| part(&advert(index), 0, byte)).collect();
        assert_eq!(pair.other.move_now(&pair.to_owner, Direction::Read, &parts, late()).unwrap(), ADVERTS as u64);
        assert!(space == memory);
    }
}
