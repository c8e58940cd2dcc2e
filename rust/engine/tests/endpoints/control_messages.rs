//! Sends, receives and notifications: matching, order, and limits.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::world::*;
use weft_engine::{Direction, Status, Transfer};
use weft_sys::memory::Span;

on_every_transport! {
    sends_match_receives_in_order
    oversized_send_fails_and_keeps_the_receive
    cancelled_receive_gets_nothing
    cancelled_receive_keeps_send_order
    random_cancellation_keeps_order_and_uniqueness
    cancelled_send_frees_its_receive
    posted_receives_survive_a_link
    oversized_send_keeps_receive_order
    cancelled_receive_size_is_ignored
    too_many_receives_are_refused
    large_send_arrives
    notifications_arrive_in_order
    notification_follows_earlier_writes
    full_notification_queue_causes_back_pressure
    waiting_notifications_do_not_block_sends
    notification_times_out_if_queue_is_full
    cancelled_notification_frees_its_space
    oversized_notification_is_refused_locally
    receive_fails_early_if_peer_dies
    send_fails_early_if_peer_dies
    peer_stopped_in_a_receive_blocks_nothing
}

/// Most receives posted to one peer.
const POSTED_MAX: usize = 1024;
/// Most notifications kept.
const NOTICES_MAX: usize = 1024;

fn sends_match_receives_in_order(pair: Pair) {
    let tags = [u64::MAX, 0, 1 << 32, 1, u64::MAX, 0, 1 << 32, 1];
    let mut buffers: Vec<Vec<u8>> = tags.iter().map(|_| vec![0; 20_000]).collect();
    let data: Vec<Vec<u8>> = (0..8).map(|index| pattern(1000 + index * 2000, index as u64)).collect();
    // Half of the sends are posted before their receives, half after.
    let mut sends = Vec::new();
    for index in 0..4 {
        sends.push(pair.other.send(&pair.to_owner, tags[index], Span::of_const(&data[index]), soon()).unwrap());
    }
    let receives: Vec<_> = (0..8)
        .map(|index| pair.owner.receive(&pair.to_other, tags[index], Span::of(&mut buffers[index]), soon()).unwrap())
        .collect();
    for index in 4..8 {
        sends.push(pair.other.send(&pair.to_owner, tags[index], Span::of_const(&data[index]), soon()).unwrap());
    }
    for (index, receive) in receives.iter().enumerate() {
        let length = data[index].len();
        assert_eq!(ended(receive), Status::Done(length as u64));
        assert!(buffers[index][..length] == data[index], "send {index} met another receive");
        assert_eq!(ended(&sends[index]), Status::Done(length as u64));
    }
    assert_eq!(pair.owner.memory().counts().adverts, 0, "a receive's grant ends with it");
}

fn oversized_send_fails_and_keeps_the_receive(pair: Pair) {
    let mut buffer = vec![0; 10];
    let receive = pair.owner.receive(&pair.to_other, 5, Span::of(&mut buffer), soon()).unwrap();
    let large = pair.other.send(&pair.to_owner, 5, Span::of_const(&[1; 11]), soon()).unwrap();
    assert_eq!(failed(&large), "too_large");
    assert!(!receive.poll().is_terminal());
    let fits = pair.other.send(&pair.to_owner, 5, Span::of_const(&[2; 9]), soon()).unwrap();
    assert_eq!((ended(&fits), ended(&receive)), (Status::Done(9), Status::Done(9)));
    assert_eq!(buffer, [2, 2, 2, 2, 2, 2, 2, 2, 2, 0]);
}

fn cancelled_receive_gets_nothing(pair: Pair) {
    let mut given_up = vec![0; 1000];
    let first = pair.owner.receive(&pair.to_other, 5, Span::of(&mut given_up), soon()).unwrap();
    std::thread::sleep(Duration::from_millis(20));
    pair.owner.cancel(&first);
    assert_eq!(ended(&first), Status::Cancelled);
    let data = pattern(1000, 1);
    let send = pair.other.send(&pair.to_owner, 5, Span::of_const(&data), soon()).unwrap();
    let mut buffer = vec![0; 1000];
    let second = pair.owner.receive(&pair.to_other, 5, Span::of(&mut buffer), soon()).unwrap();
    assert_eq!((ended(&second), ended(&send)), (Status::Done(1000), Status::Done(1000)));
    assert!(buffer == data && given_up == vec![0; 1000]);
}

fn cancelled_receive_keeps_send_order(pair: Pair) {
    let (one, two) = ([1u8], [2u8]);
    for round in 0..100 {
        let mut spaces = [[0u8]; 3];
        let receive = |space: &mut [u8; 1]| pair.owner.receive(&pair.to_other, 9, Span::of(space), soon()).unwrap();
        let send = |data: &[u8]| pair.other.send(&pair.to_owner, 9, Span::of_const(data), soon()).unwrap();
        let [first, second, third] = &mut spaces;
        let taken_back = receive(first);
        until(|| taken_back.poll() != Status::Queued);
        pair.owner.cancel(&taken_back);
        // The sender may have that receive's credit, and learn that it is invalid only when the bytes arrive.
        let sends = [send(&one), send(&two)];
        let receives = [receive(second), receive(third)];
        let landed = ended(&taken_back) == Status::Done(1);
        sends.iter().for_each(|send| assert_eq!(ended(send), Status::Done(1), "round {round}"));
        assert_eq!(ended(&receives[0]), Status::Done(1), "round {round}");
        if landed {
            pair.owner.cancel(&receives[1]);
        }
        ended(&receives[1]);
        // The cancelled receive may have got the bytes first; then they are sent again to the next one.
        let seen = if landed { &spaces[..2] } else { &spaces[1..] };
        assert_eq!(seen, [[1], [2]], "round {round}");
    }
}

fn random_cancellation_keeps_order_and_uniqueness(pair: Pair) {
    const SENDS: usize = 12;
    // From sends that end at once to some with several pieces.
    let sizes = [1, 1000, 100_000, 5 << 20];
    let mut chance = now_ms();
    println!("seed {chance}");
    let mut draw = |below: usize| {
        chance = chance.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(chance >> 33).unwrap() % below
    };
    for round in 0..40u64 {
        let size = sizes[draw(if round % 8 == 0 { 4 } else { 3 })];
        let data: Vec<Vec<u8>> = (0..SENDS).map(|number| vec![u8::try_from(number).unwrap() + 1; size]).collect();
        let mut spaces: Vec<Vec<u8>> = Vec::new();
        let (mut sends, mut receives) = (Vec::new(), Vec::new());
        while sends.len() < SENDS || !sends.iter().all(|send: &Arc<Transfer>| send.has_ended()) {
            let waiting = receives.iter().filter(|receive: &&Arc<Transfer>| !receive.has_ended()).count();
            match draw(8) {
                0..3 if sends.len() < SENDS => {
                    let span = Span::of_const(&data[sends.len()]);
                    sends.push(pair.other.send(&pair.to_owner, round, span, late()).unwrap());
                }
                0..5 if waiting < 6 => {
                    spaces.push(vec![0; size]);
                    let space = Span::of(spaces.last_mut().unwrap());
                    receives.push(pair.owner.receive(&pair.to_other, round, space, late()).unwrap());
                }
                5 if !receives.is_empty() => pair.owner.cancel(&receives[draw(receives.len())]),
                6 if !sends.is_empty() && draw(4) == 0 => pair.other.cancel(&sends[draw(sends.len())]),
                _ => std::thread::yield_now(),
            }
        }
        receives.iter().for_each(|receive| pair.owner.cancel(receive));
        let mut arrived = Vec::new();
        for (receive, space) in receives.iter().zip(&spaces) {
            if ended(receive) == Status::Done(size as u64) {
                assert!(space.iter().all(|byte| *byte == space[0]), "round {round}: bytes of two sends in one receive");
                arrived.push(usize::from(space[0]) - 1);
            }
        }
        assert!(arrived.is_sorted_by(|one, next| one < next), "round {round}: {arrived:?}");
        for (number, send) in sends.iter().enumerate() {
            match ended(send) {
                Status::Done(_) => assert!(arrived.contains(&number), "round {round}: {number} is not in {arrived:?}"),
                Status::Cancelled => {}
                other => panic!("round {round}: send {number} ended as {other:?}"),
            }
        }
    }
}

fn cancelled_send_frees_its_receive(pair: Pair) {
    let (large, small) = (pattern(64 << 20, 1), [7u8; 10]);
    let mut space = vec![0; 64 << 20];
    let receive = pair.owner.receive(&pair.to_other, 3, Span::of(&mut space), soon()).unwrap();
    let first = pair.other.send(&pair.to_owner, 3, Span::of_const(&large), soon()).unwrap();
    until(|| first.poll() != Status::Queued);
    pair.other.cancel(&first);
    if ended(&first) == Status::Cancelled {
        let next = pair.other.send(&pair.to_owner, 3, Span::of_const(&small), soon()).unwrap();
        assert_eq!((ended(&next), ended(&receive)), (Status::Done(10), Status::Done(10)));
        assert_eq!(space[..10], small);
    }
}

fn posted_receives_survive_a_link(pair: Pair) {
    let mut space = [0; 3];
    let receive = pair.owner.receive(&pair.to_other, 3, Span::of(&mut space), soon()).unwrap();
    // Once this is answered, the other side has the credit.
    assert_eq!(ended(&pair.owner.notify(&pair.to_other, b"", b"", soon()).unwrap()), Status::Done(0));
    pair.other.disconnect(&pair.to_owner);
    let again = pair.other.connect(pair.owner.address(), soon()).unwrap();
    let send = pair.other.send(&again, 3, Span::of_const(&[1, 2, 3]), soon()).unwrap();
    assert_eq!((ended(&send), ended(&receive)), (Status::Done(3), Status::Done(3)));
    assert_eq!(space, [1, 2, 3]);
}

fn oversized_send_keeps_receive_order(pair: Pair) {
    let (large, one, two) = ([9u8; 10], [1u8], [2u8]);
    let mut spaces = [[0u8; 5]; 2];
    let [first, second] = &mut spaces;
    let receives = [first, second].map(|space| pair.owner.receive(&pair.to_other, 4, Span::of(space), soon()).unwrap());
    let send = |data: &[u8]| pair.other.send(&pair.to_owner, 4, Span::of_const(data), soon()).unwrap();
    assert_eq!(failed(&send(&large)), "too_large");
    assert_eq!([send(&one), send(&two)].map(|send| ended(&send)), [Status::Done(1), Status::Done(1)]);
    assert_eq!(receives.map(|receive| ended(&receive)), [Status::Done(1), Status::Done(1)]);
    assert_eq!(spaces, [[1, 0, 0, 0, 0], [2, 0, 0, 0, 0]]);
}

fn cancelled_receive_size_is_ignored(pair: Pair) {
    let data = [1, 2, 3];
    for round in 0..200 {
        let (mut small, mut large) = ([0u8], [0u8; 3]);
        let taken_back = pair.owner.receive(&pair.to_other, 6, Span::of(&mut small), soon()).unwrap();
        until(|| taken_back.poll() != Status::Queued);
        pair.owner.cancel(&taken_back);
        assert_eq!(ended(&taken_back), Status::Cancelled);
        // The sender may not know of it yet.
        let send = pair.other.send(&pair.to_owner, 6, Span::of_const(&data), soon()).unwrap();
        let receive = pair.owner.receive(&pair.to_other, 6, Span::of(&mut large), soon()).unwrap();
        assert_eq!((ended(&send), ended(&receive)), (Status::Done(3), Status::Done(3)), "round {round}");
        assert_eq!(large, data);
    }
}

fn too_many_receives_are_refused(pair: Pair) {
    // The peer learns of each receive, and of each cancellation, in a round trip of its own.
    let ended = |transfer: &Transfer| transfer.wait(late());
    let (mut spaces, mut last) = (vec![[0u8]; POSTED_MAX], [0u8]);
    let receives: Vec<_> = (0..)
        .zip(&mut spaces)
        .map(|(tag, space)| pair.owner.receive(&pair.to_other, tag, Span::of(space), late()).unwrap())
        .collect();
    let post = |tag, space: &mut [u8]| pair.owner.receive(&pair.to_other, tag, Span::of(space), late());
    assert_eq!(post(0, &mut last).unwrap_err().code, "busy");
    let data = [7u8];
    let send = |tag| pair.other.send(&pair.to_owner, tag, Span::of_const(&data), late()).unwrap();
    assert_eq!(ended(&send(POSTED_MAX as u64 - 1)), Status::Done(1));
    assert_eq!(ended(&receives[POSTED_MAX - 1]), Status::Done(1));
    // There is space for one more, and for all once they were cancelled.
    let next = post(POSTED_MAX as u64, &mut last).unwrap();
    assert_eq!((ended(&send(POSTED_MAX as u64)), ended(&next)), (Status::Done(1), Status::Done(1)));
    receives.iter().for_each(|receive| pair.owner.cancel(receive));
    receives.iter().for_each(|receive| assert!(matches!(ended(receive), Status::Cancelled | Status::Done(1))));
    let again = post(0, &mut last).unwrap();
    assert_eq!((ended(&send(0)), ended(&again)), (Status::Done(1), Status::Done(1)));
}

fn large_send_arrives(pair: Pair) {
    let data = pattern(70 << 20, 3);
    let mut buffer = vec![0; 70 << 20];
    let receive = pair.owner.receive(&pair.to_other, 0, Span::of(&mut buffer), soon()).unwrap();
    let send = pair.other.send(&pair.to_owner, 0, Span::of_const(&data), soon()).unwrap();
    assert_eq!((ended(&receive), ended(&send)), (Status::Done(70 << 20), Status::Done(70 << 20)));
    assert!(buffer == data);
}

fn notifications_arrive_in_order(pair: Pair) {
    let sizes = [0, 1, 255, 4096, 8 << 20, (8 << 20) - 1024, (8 << 20) - 1023, 20 << 20, 3];
    let contents: Vec<Vec<u8>> = sizes.iter().map(|size| pattern(*size, *size as u64)).collect();
    let told: Vec<_> = contents
        .iter()
        .enumerate()
        .map(|(index, content)| {
            let name = [index as u8, 0, 255];
            pair.other.notify(&pair.to_owner, &name, content, soon()).unwrap()
        })
        .collect();
    let mut seen = Vec::new();
    while seen.len() < sizes.len() {
        let notices = pair.owner.notices(soon());
        assert!(!notices.is_empty(), "only {} of {} notifications came", seen.len(), sizes.len());
        seen.extend(notices);
    }
    for (index, notice) in seen.iter().enumerate() {
        assert_eq!((notice.sender.as_str(), notice.name.as_slice()), ("other", &[index as u8, 0, 255][..]));
        assert!(notice.bytes == contents[index], "notification {index} differs");
    }
    assert!(told.iter().all(|transfer| matches!(ended(transfer), Status::Done(_))));
}

fn notification_follows_earlier_writes(pair: Pair) {
    let mut memory = vec![0u8; 1 << 20];
    let base = memory.as_ptr();
    let (registration, advert) = advertise(&pair.owner, &mut memory, true);
    for round in 1..=50u8 {
        let mut data = vec![round; 1 << 20];
        let write = pair.other.post(&pair.to_owner, Direction::Write, &[part(&advert, 0, &mut data)], soon()).unwrap();
        assert_eq!(ended(&write), Status::Done(1 << 20));
        let told = pair.other.notify(&pair.to_owner, b"round", &[round], soon()).unwrap();
        let notices = pair.owner.notices(soon());
        assert_eq!(notices[0].bytes, [round]);
        assert!(
            !base.is_null() && memory.iter().all(|byte| *byte == round),
            "round {round} was told of before its bytes"
        );
        assert_eq!(ended(&told), Status::Done(1));
    }
    pair.owner.release(registration).unwrap();
}

fn full_notification_queue_causes_back_pressure(pair: Pair) {
    let told: Vec<_> = (0..1500u32)
        .map(|index| pair.other.notify(&pair.to_owner, b"n", &index.to_le_bytes(), late()).unwrap())
        .collect();
    assert!(told[..NOTICES_MAX].iter().all(|transfer| ended(transfer) == Status::Done(4)));
    std::thread::sleep(Duration::from_millis(50));
    assert!(!told[1024].has_ended(), "more were taken than there was room for");
    let mut next = 0u32;
    while next < 1500 {
        let notices = pair.owner.notices(soon());
        assert!(!notices.is_empty(), "only {next} notifications came");
        for notice in notices {
            assert_eq!(notice.bytes, next.to_le_bytes());
            next += 1;
        }
    }
    assert!(told.iter().all(|transfer| ended(transfer) == Status::Done(4)));
}

/// Fills the owner's notification queue.
fn fill(pair: &Pair) {
    let told: Vec<_> =
        (0..NOTICES_MAX).map(|_| pair.other.notify(&pair.to_owner, b"n", b"", late()).unwrap()).collect();
    assert!(told.iter().all(|transfer| ended(transfer) == Status::Done(0)));
}

fn waiting_notifications_do_not_block_sends(pair: Pair) {
    fill(&pair);
    let waiting = [b"1", b"2"].map(|name| pair.other.notify(&pair.to_owner, name, name, late()).unwrap());
    for round in 0..20u8 {
        let (data, mut there, mut back) = ([round], [0u8], [0u8]);
        let receives = [
            pair.owner.receive(&pair.to_other, 1, Span::of(&mut there), soon()).unwrap(),
            pair.other.receive(&pair.to_owner, 2, Span::of(&mut back), soon()).unwrap(),
        ];
        let sends = [
            pair.other.send(&pair.to_owner, 1, Span::of_const(&data), soon()).unwrap(),
            pair.owner.send(&pair.to_other, 2, Span::of_const(&data), soon()).unwrap(),
        ];
        assert!(sends.iter().chain(&receives).all(|transfer| ended(transfer) == Status::Done(1)), "round {round}");
        assert_eq!((there, back), (data, data));
    }
    assert!(waiting.iter().all(|transfer| !transfer.has_ended()));
    assert_eq!(pair.owner.notices(soon()).len(), NOTICES_MAX);
    assert!(waiting.iter().all(|transfer| ended(transfer) == Status::Done(1)));
    let names: Vec<_> = pair.owner.notices(soon()).into_iter().map(|notice| notice.name).collect();
    assert_eq!(names, [b"1", b"2"]);
}

fn notification_times_out_if_queue_is_full(pair: Pair) {
    fill(&pair);
    let shortly = Instant::now() + Duration::from_millis(200);
    let Status::Failed(failure) = ended(&pair.other.notify(&pair.to_owner, b"", b"", shortly).unwrap()) else {
        panic!("there was room")
    };
    assert!(failure.code == "timed_out" && failure.detail.contains("notification queue is full"), "{failure:?}");
}

fn cancelled_notification_frees_its_space(pair: Pair) {
    let large = vec![1; 64 << 20];
    let third = pair.other.connect(pair.owner.address(), soon()).unwrap();
    for round in 0..4 {
        let given_up = pair.other.notify(&pair.to_owner, b"large", &large, soon()).unwrap();
        until(|| given_up.poll() != Status::Queued);
        std::thread::sleep(Duration::from_millis(round * 5));
        pair.other.cancel(&given_up);
        if ended(&given_up) == Status::Cancelled {
            assert_eq!(ended(&pair.other.notify(&third, b"small", b"1", soon()).unwrap()), Status::Done(1));
        }
        pair.owner.notices(Instant::now());
    }
}

fn oversized_notification_is_refused_locally(pair: Pair) {
    let name = [0; 256];
    assert_eq!(pair.other.notify(&pair.to_owner, &name, &[], soon()).unwrap_err().code, "too_large");
    assert_eq!(pair.other.send(&pair.to_owner, 0, Span::of_const(&[]), soon()).unwrap_err().code, "bad_argument");
}

fn receive_fails_early_if_peer_dies(pair: Pair) {
    let mut buffer = vec![0; 10];
    let receive = pair.other.receive(&pair.to_owner, 5, Span::of(&mut buffer), soon()).unwrap();
    // Once this is answered, the other side has the credit.
    assert_eq!(ended(&pair.other.notify(&pair.to_owner, b"", b"", soon()).unwrap()), Status::Done(0));
    let started = Instant::now();
    pair.owner.close();
    assert_eq!(failed(&receive), "unreachable");
    assert!(started.elapsed() < Duration::from_secs(5));
}

fn send_fails_early_if_peer_dies(pair: Pair) {
    let pending = pair.other.send(&pair.to_owner, 5, Span::of_const(&[1]), soon()).unwrap();
    std::thread::sleep(Duration::from_millis(50));
    let started = Instant::now();
    pair.owner.close();
    assert_eq!(failed(&pending), "unreachable");
    let later = pair.other.send(&pair.to_owner, 5, Span::of_const(&[1]), soon()).unwrap();
    assert_eq!(failed(&later), "unreachable");
    assert!(started.elapsed() < Duration::from_secs(8));
}

fn peer_stopped_in_a_receive_blocks_nothing(pair: Pair) {
    let (mut space, mut memory, mut other) = ([0u8; 10], vec![7u8; 4096], vec![0u8; 4096]);
    let deadline = Instant::now() + Duration::from_millis(300);
    let receive = pair.owner.receive(&pair.to_other, 5, Span::of(&mut space), deadline).unwrap();
    let store = pair.owner.server().store();
    let (region, ..) = store.list().into_iter().next().expect("the receive's buffer is served");
    let extent = store.find(&region, 0).expect("it was listed");
    let inside = extent.gate.enter(1).expect("it is lent");
    assert_eq!(failed(&receive), "busy");
    assert!(deadline.elapsed() < Duration::from_secs(1) && !receive.has_left());
    // The thread that could not make the peer leave continues with everything else.
    let (_, advert) = advertise(&pair.other, &mut memory, false);
    let read = pair.owner.post(&pair.to_other, Direction::Read, &[part(&advert, 0, &mut other)], soon()).unwrap();
    assert_eq!(ended(&read), Status::Done(4096));
    drop(inside);
    until(|| receive.has_left());
}
