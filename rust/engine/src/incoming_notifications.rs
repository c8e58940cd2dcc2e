//! Notifications that have arrived, kept until the program takes them.

use std::collections::{HashMap, VecDeque};
use std::sync::{Condvar, Mutex};
use std::time::{Duration, Instant};

use weft_sys::clock;
use weft_sys::lock::{MutexExt, wait_until};
use weft_wire::{Code, NOTICE_BYTES_MAX, Refusal};

/// Most notifications kept; beyond that, senders are told to retry later.
const NOTICES_MAX: usize = 1024;
/// Most links with a partly received notification.
const PARTIAL_MAX: usize = 64;
/// How long a sender may be silent in the middle of a notification before it counts as abandoned; one part crosses the
/// slowest link in a second.
const SILENT_MAX: Duration = Duration::from_secs(30);

/// One notification.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    /// The sender's name, as proved in the handshake.
    pub sender: String,
    /// Its name.
    pub name: Vec<u8>,
    /// Its content.
    pub bytes: Vec<u8>,
}

#[derive(Default)]
struct Queue {
    whole: VecDeque<Notice>,
    /// By the link that sends it: a process may have several links to here, and each sends its parts in order.
    partial: HashMap<u64, Partial>,
    /// Bytes of complete and partly received notifications.
    bytes: u64,
}

struct Partial {
    next: u32,
    total: u64,
    content: Vec<u8>,
    heard_at: Instant,
}

impl Queue {
    /// Drops notifications whose senders fell silent, because nothing else reports a sender that died.
    fn give_up_silent(&mut self) {
        let without_listener = |begun: &Partial| clock::since(begun.heard_at) > SILENT_MAX;
        self.bytes -=
            self.partial.values().filter(|begun| without_listener(begun)).map(|begun| begun.total).sum::<u64>();
        self.partial.retain(|_, begun| !without_listener(begun));
    }

    fn give_up(&mut self, writer: u64) {
        if let Some(begun) = self.partial.remove(&writer) {
            self.bytes -= begun.total;
        }
    }
}

/// Which part of which notification, and its sender.
#[derive(Clone, Copy, Debug)]
pub struct NoticePart<'a> {
    /// The sender's name, as proved in the handshake.
    pub sender: &'a str,
    /// The link it uses.
    pub writer: u64,
    /// The part's index, from zero.
    pub part: u32,
    /// The number of parts.
    pub parts: u32,
    /// Bytes of all parts together.
    pub total: u64,
}

/// A bounded queue of notifications, in order of arrival.
#[derive(Default)]
pub struct Notices {
    state: Mutex<Queue>,
    arrived: Condvar,
}

impl Notices {
    /// Adds a part; parts of one link must come in order.
    ///
    /// # Errors
    /// `Busy` if there is no space, `BadFrame` if the part does not follow the previous one.
    pub fn put(&self, arrived: NoticePart<'_>, name: Vec<u8>, bytes: Vec<u8>) -> Result<(), Refusal> {
        let NoticePart { sender, writer, part, parts, total } = arrived;
        let mut state = self.state.lock_unpoisoned();
        if part == 0 {
            // A sender that starts a new notification has abandoned the previous one.
            state.give_up(writer);
            state.give_up_silent();
            let crowded = parts > 1 && state.partial.len() == PARTIAL_MAX;
            if state.whole.len() >= NOTICES_MAX || state.bytes + total > NOTICE_BYTES_MAX || crowded {
                return Err(Refusal::new(Code::Busy, "its notification queue is full until its program reads some"));
            }
            // The first part reserves space for the whole.
            state.bytes += total;
            state.partial.insert(writer, Partial { next: 0, total, content: Vec::new(), heard_at: clock::now() });
        }
        let begun = state.partial.get_mut(&writer).filter(|begun| {
            begun.next == part && begun.total == total && (begun.content.len() + bytes.len()) as u64 <= total
        });
        let Some(begun) = begun else {
            state.give_up(writer);
            return Err(Refusal::new(Code::BadFrame, "a notification part is out of order"));
        };
        begun.next += 1;
        begun.heard_at = clock::now();
        if begun.content.is_empty() {
            begun.content = bytes;
        } else {
            begun.content.extend_from_slice(&bytes);
        }
        if part + 1 < parts {
            return Ok(());
        }
        if begun.content.len() as u64 != total {
            state.give_up(writer);
            return Err(Refusal::new(Code::BadFrame, "the parts of a notification do not add up to its size"));
        }
        let content = state.partial.remove(&writer).map(|begun| begun.content).unwrap_or_default();
        state.whole.push_back(Notice { sender: sender.to_owned(), name, bytes: content });
        drop(state);
        self.arrived.notify_all();
        Ok(())
    }

    /// Drops the unfinished notification of a link.
    pub fn give_up(&self, writer: u64) {
        self.state.lock_unpoisoned().give_up(writer);
    }

    /// Takes all notifications, oldest first; waits until `until` if there are none.
    pub fn take(&self, until: Instant) -> Vec<Notice> {
        let mut state = wait_until(&self.arrived, self.state.lock_unpoisoned(), until, |state| !state.whole.is_empty());
        let taken: Vec<Notice> = state.whole.drain(..).collect();
        state.bytes -= taken.iter().map(|notice| notice.bytes.len() as u64).sum::<u64>();
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(part: u32, parts: u32, total: u64) -> NoticePart<'static> {
        NoticePart { sender: "a", writer: 1, part, parts, total }
    }

    fn now() -> Instant {
        clock::now()
    }

    #[test]
    fn parts_form_one_notification() {
        let notices = Notices::default();
        for round in 0..3 {
            notices.put(part(0, 2, 5), b"n".to_vec(), b"abc".to_vec()).unwrap();
            assert!(notices.take(now()).is_empty(), "round {round}: a part is no notification");
            notices.put(part(1, 2, 5), b"n".to_vec(), b"de".to_vec()).unwrap();
            let taken = notices.take(now());
            assert_eq!((taken.len(), taken[0].bytes.as_slice()), (1, &b"abcde"[..]));
        }
        assert_eq!(notices.state.lock().unwrap().bytes, 0);
    }

    #[test]
    fn links_of_one_sender_keep_parts_separate() {
        let notices = Notices::default();
        let other = |part, parts, total| NoticePart { writer: 2, ..self::part(part, parts, total) };
        notices.put(part(0, 2, 4), b"one".to_vec(), b"ab".to_vec()).unwrap();
        notices.put(other(0, 2, 4), b"two".to_vec(), b"yz".to_vec()).unwrap();
        notices.put(part(1, 2, 4), b"one".to_vec(), b"cd".to_vec()).unwrap();
        notices.put(other(1, 2, 4), b"two".to_vec(), b"xw".to_vec()).unwrap();
        let taken: Vec<_> = notices.take(now()).into_iter().map(|notice| (notice.name, notice.bytes)).collect();
        assert_eq!(taken, [(b"one".to_vec(), b"abcd".to_vec()), (b"two".to_vec(), b"yzxw".to_vec())]);
        assert_eq!(notices.state.lock().unwrap().bytes, 0);
    }

    #[test]
    fn invalid_parts_are_refused() {
        let notices = Notices::default();
        assert_eq!(notices.put(part(1, 2, 5), vec![], vec![1]).unwrap_err().code, Code::BadFrame);
        notices.put(part(0, 2, 5), vec![], vec![1]).unwrap();
        assert_eq!(notices.put(part(1, 2, 5), vec![], vec![2]).unwrap_err().code, Code::BadFrame);
        assert_eq!(notices.state.lock().unwrap().bytes, 0);
    }

    #[test]
    fn full_queue_refuses_until_read() {
        let notices = Notices::default();
        let half = NOTICE_BYTES_MAX / 2;
        let bytes = vec![0u8; usize::try_from(half).unwrap()];
        notices.put(part(0, 1, half), vec![], bytes.clone()).unwrap();
        notices.put(part(0, 1, half), vec![], bytes.clone()).unwrap();
        assert_eq!(notices.put(part(0, 1, 1), vec![], vec![1]).unwrap_err().code, Code::Busy);
        assert_eq!(notices.take(now()).len(), 2);
        notices.put(part(0, 1, half), vec![], bytes).unwrap();
    }
}
