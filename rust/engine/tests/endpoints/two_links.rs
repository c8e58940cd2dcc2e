//! Several links to one peer: their messages are not mixed up, and closing one leaves the others working.

use std::time::{Duration, Instant};

use crate::world::*;
use weft_engine::Status;
use weft_sys::memory::Span;

/// Two endpoints, with two links from the second to the first, and one back.
fn pair_and_second() -> (Pair, std::sync::Arc<weft_engine::Link>) {
    let pair = pair();
    let second = pair.other.connect(pair.owner.address(), soon()).unwrap();
    (pair, second)
}

#[test]
fn notifications_over_two_links_are_not_mixed() {
    let (pair, second) = pair_and_second();
    // Both lanes are connected. Each notification is sent in two parts, and the parts of both links are in flight at
    // once.
    for link in [&pair.to_owner, &second] {
        assert_eq!(ended(&pair.other.notify(link, b"", b"", soon()).unwrap()), Status::Done(0));
    }
    assert_eq!(pair.owner.notices(soon()).len(), 2);
    let contents: Vec<Vec<u8>> = (0..6).map(|seed| pattern(9 << 20, seed)).collect();
    let told: Vec<_> = (0u8..)
        .zip(&contents)
        .map(|(index, content)| {
            let link = [&pair.to_owner, &second][usize::from(index % 2)];
            pair.other.notify(link, &[index], content, soon()).unwrap()
        })
        .collect();
    let mut seen = Vec::new();
    while seen.len() < contents.len() {
        let notices = pair.owner.notices(soon());
        assert!(!notices.is_empty(), "only {} came", seen.len());
        seen.extend(notices);
    }
    assert!(seen.iter().all(|notice| notice.bytes == contents[usize::from(notice.name[0])]));
    assert!(told.iter().all(|transfer| ended(transfer) == Status::Done(9 << 20)));
}

#[test]
fn closed_link_keeps_receives_of_others() {
    let (pair, second) = pair_and_second();
    let (mut buffer, data) = (vec![0; 5_000], pattern(5_000, 3));
    assert_eq!(ended(&pair.other.notify(&pair.to_owner, b"in use", b"", soon()).unwrap()), Status::Done(0));
    let receive = pair.owner.receive(&pair.to_other, 7, Span::of(&mut buffer), soon()).unwrap();
    // Control messages arrive in order, so the peer knows of the receive.
    assert_eq!(ended(&pair.owner.notify(&pair.to_other, b"posted", b"", soon()).unwrap()), Status::Done(0));
    pair.other.disconnect(&pair.to_owner);
    assert_eq!(ended(&pair.other.notify(&second, b"it is gone", b"", soon()).unwrap()), Status::Done(0));
    let send = pair.other.send(&second, 7, Span::of_const(&data), Instant::now() + Duration::from_secs(3)).unwrap();
    assert_eq!((ended(&send), ended(&receive)), (Status::Done(5_000), Status::Done(5_000)));
    assert!(buffer == data);
}

#[test]
fn closing_a_link_fails_only_its_transfers() {
    let (pair, second) = pair_and_second();
    let (mut first, mut other) = (vec![0; 10], vec![0; 10]);
    let given_up = pair.other.receive(&pair.to_owner, 1, Span::of(&mut first), soon()).unwrap();
    let kept = pair.other.receive(&second, 2, Span::of(&mut other), soon()).unwrap();
    pair.other.disconnect(&pair.to_owner);
    assert_eq!(failed(&given_up), "closed");
    let send = pair.owner.send(&pair.to_other, 2, Span::of_const(&[9; 10]), soon()).unwrap();
    assert_eq!((ended(&send), ended(&kept)), (Status::Done(10), Status::Done(10)));
    assert_eq!((first, other), (vec![0; 10], vec![9; 10]));
}

#[test]
fn cancelled_send_frees_receive_for_other_links() {
    let (pair, second) = pair_and_second();
    let (large, small, mut space) = (pattern(64 << 20, 1), [7u8; 10], vec![0; 64 << 20]);
    for round in 0..5 {
        let receive = pair.owner.receive(&pair.to_other, 3, Span::of(&mut space), soon()).unwrap();
        let mut rest = [0u8];
        let behind = pair.owner.receive(&pair.to_other, 3, Span::of(&mut rest), soon()).unwrap();
        let first = pair.other.send(&pair.to_owner, 3, Span::of_const(&large), soon()).unwrap();
        until(|| first.poll() != Status::Queued);
        pair.other.cancel(&first);
        if ended(&first) != Status::Cancelled {
            pair.owner.cancel(&behind);
            ended(&behind);
            continue;
        }
        let sends =
            [&small[..], &small[..1]].map(|data| pair.other.send(&second, 3, Span::of_const(data), soon()).unwrap());
        assert_eq!(sends.map(|send| ended(&send)), [Status::Done(10), Status::Done(1)], "round {round}");
        assert_eq!([receive, behind].map(|one| ended(&one)), [Status::Done(10), Status::Done(1)], "round {round}");
        assert_eq!((&space[..10], rest), (&small[..], [7]));
    }
}

#[test]
fn closed_link_withdraws_its_receives() {
    const POSTED_MAX: usize = 1024;
    // Each receive and each withdrawal is a round trip, which takes ten milliseconds on a busy machine.
    const TIMEOUT: Duration = Duration::from_secs(120);
    let (pair, late) = (patient_pair(TIMEOUT), || Instant::now() + TIMEOUT);
    for round in 0..4 {
        let link = pair.other.connect(pair.owner.address(), soon()).unwrap();
        let back = pair.owner.accept(soon()).unwrap().expect("it connected");
        let mut spaces = vec![[0u8]; POSTED_MAX];
        let receives: Vec<_> = (100..)
            .zip(&mut spaces)
            .map(|(tag, space)| pair.other.receive(&link, tag, Span::of(space), late()).unwrap())
            .collect();
        assert_eq!(pair.other.notify(&link, b"posted", b"", late()).unwrap().wait(late()), Status::Done(0));
        pair.other.disconnect(&link);
        assert!(receives.iter().all(|receive| failed(receive) == "closed"), "round {round}");
        pair.owner.disconnect(&back);
    }
    let mut space = [0u8];
    let receive = pair.other.receive(&pair.to_owner, 1, Span::of(&mut space), late()).unwrap();
    let send = pair.owner.send(&pair.to_other, 1, Span::of_const(&[9]), late()).unwrap();
    assert_eq!((send.wait(late()), ended(&receive)), (Status::Done(1), Status::Done(1)));
}
