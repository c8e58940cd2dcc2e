//! Connects a new attachment to all of its lenders at once.
//!
//! A handshake takes several round trips. One after the other, their time would grow with the cluster. And if many hosts
//! attach together, the later handshakes would queue behind the pages that the first host is already reading.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::thread;
use std::time::Instant;

use weft_sys::clock::halfway;
use weft_sys::lock::MutexExt;

use crate::connections::retry::Retry;
use crate::region::homes::Homes;
use crate::region::lender_connection::{Continuity, LenderConnection};
use crate::region::lender_error::LenderError;

/// Most handshakes at a time. Each blocks a thread.
const CONCURRENT_MAX: usize = 16;

type Dialed = Result<(LenderConnection, Continuity), LenderError>;

/// Connects once to each of these lenders. It starts threads, so the pager's own threads must not call it.
pub(super) fn dial_all(
    homes: &Homes,
    lenders: impl Iterator<Item = usize>,
    deadline: Instant,
) -> BTreeMap<usize, Dialed> {
    let lenders: BTreeSet<usize> = lenders.collect();
    let threads = lenders.len().min(CONCURRENT_MAX);
    let (waiting, dialed) = (Mutex::new(lenders), Mutex::new(BTreeMap::new()));
    let next = || waiting.lock_unpoisoned().pop_first();
    let dial_waiting = || {
        while let Some(lender) = next() {
            let result = dial_patiently(homes, lender, halfway(deadline));
            dialed.lock_unpoisoned().insert(lender, result);
        }
    };
    thread::scope(|scope| {
        for _ in 1..threads {
            // If a thread cannot be started, the others take its lenders.
            let _ = thread::Builder::new().name("weft-dial".to_owned()).spawn_scoped(scope, || {
                // Signals are for the program's own threads.
                let _ = weft_sys::blocked_signals::block_all();
                dial_waiting();
            });
        }
        dial_waiting();
    });
    dialed.into_inner().expect("a thread that panics ends the scope")
}

/// Connects to a lender, and tries again while its error may pass.
fn dial_patiently(homes: &Homes, lender: usize, deadline: Instant) -> Dialed {
    let (mut continuity, mut retry) = (Continuity::new(), Retry::until(deadline));
    loop {
        continuity.epoch += 1;
        match LenderConnection::dial(homes, lender, continuity, deadline) {
            Err(error) if error.temporary && retry.wait(error.code) => {}
            dialed => return dialed.map(|connection| (connection, continuity)),
        }
    }
}
