//! Mutated messages, as the pager and the eviction threads receive them.

#![allow(missing_docs)]

use std::fmt::Debug;

use rustix::net::{AddressFamily, SendFlags, SocketFlags, SocketType, send, socketpair};
use serde::Serialize;
use serde::de::DeserializeOwned;
use weft_run_protocol::{Connection, Content, Method, Order, Outcome, ROUND_BLOCKS, Report, Request};

fn fuzz_messages<T: Debug + DeserializeOwned + PartialEq + Serialize>(messages: &[T]) {
    let pair = socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None);
    let (sender, receiver) = pair.map(|(one, other)| (Connection(one), Connection(other))).expect("sockets");
    let encode = |message| postcard::to_slice(message, &mut [0; 256]).expect("it fits").to_vec();
    weft_fuzz::fuzz(&messages.iter().map(encode).collect::<Vec<_>>(), |bytes| {
        send(&sender, bytes, SendFlags::empty()).expect("the socket has room");
        if let Ok((message, _)) = receiver.receive::<T>() {
            sender.send(&message, &[]).expect("the socket has room");
            assert_eq!(receiver.receive::<T>().expect("a valid message").0, message);
        }
    });
}

#[test]
fn fuzz_reports() {
    fuzz_messages(&[
        Report::Hello { token: [7; 32], parent: Some(1), is_known: true },
        Report::Join { control_area: 1 << 40, evictor_thread: 4711, known: None },
        Report::Removed(vec![Outcome { removed: u64::MAX, caused: 1, absent: 0 }; ROUND_BLOCKS]),
    ]);
}

#[test]
fn fuzz_orders() {
    fuzz_messages(&[
        Order::Welcome { method: Method::Copy { protects: true }, proof: [9; 32] },
        Order::Joined { space: 1, is_paging: true },
        Order::Refused { error: 12 },
        Order::Lock { evictors: 2, blocks: 4 },
        Order::Prepare(vec![(1 << 40, u64::MAX); ROUND_BLOCKS]),
    ]);
}

/// The mailbox has the same encoding as a connection.
#[test]
fn fuzz_requests() {
    fuzz_messages(&[
        Request::Reserve { bytes: 1 << 30 },
        Request::Adopt { start: 1 << 40, end: 1 << 41, content: Content::OldestAbove, is_last: true },
    ]);
}
