//! Matches sends with receives, and tracks each pair until the bytes have been received.
//!
//! A posted receive is announced to the sender as a *credit*. The n-th send with a tag uses the peer's n-th credit for
//! that tag. Nothing is sent without a credit, so a receiver never gets more than it has space for. What if a credit
//! arrives twice? Control messages are numbered, and repetitions are dropped before they get here.
//!
//! The sends with one tag to one peer form a *line*:
//!
//! ```text
//!             sends   4 5 6           wait for a credit
//!   moving or moved   1 2 3           their bytes move at once
//!         announced   1               in order; the receive completes when its receiver is told
//! ```
//!
//! What if a receive is withdrawn while its send is in flight? The send is refused and takes the next credit, which a
//! later send is already using. The receiver has not been told of that later send, so it can be repeated: from the gap
//! on, all sends return to the line in their order, once none of them writes any more. The same happens when a send is
//! cancelled: its receive is used by the next send.
//!
//! What if bytes of a cancelled send are still in flight? Over the same link, they cannot land after later bytes. A
//! send over another link first asks for the receive to be posted again, with a new buffer name that the old bytes
//! cannot reach.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};

use weft_sys::lock::MutexExt;
use weft_sys::memory::Span;
use weft_wire::{Advert, Code, Grant, Refusal};

use crate::link::Link;
use crate::progress::posted_receives::{POSTED_MAX, PeerKey, PostedReceives};
use crate::transfer_handle::Transfer;

/// Most unused credits kept for one peer. This is more than the peer can post, because a withdrawal over one link may
/// arrive after a new receive over another.
const CREDITS_MAX: usize = 2 * POSTED_MAX;
/// Most sends of one line in flight at once: enough to move the next one's bytes while the receiver is told of the
/// previous one, and few enough that little is repeated when a receive is withdrawn.
const PAIRS_MAX: usize = 4;
/// With this many credits, expired ones are removed. Their receivers died, or could not withdraw them.
const SWEEP_MIN: usize = 4096;

/// Identifies a line: the peer, and the tag.
pub type LineKey = (PeerKey, u64);

/// A send.
#[derive(Clone)]
pub struct Send {
    /// How it ends.
    pub transfer: Arc<Transfer>,
    /// Its link.
    pub link: Arc<Link>,
    /// The bytes to send.
    pub span: Span,
    /// The tag that receives must match.
    pub tag: u64,
}

impl Send {
    /// The line to which it belongs.
    pub fn line_key(&self) -> LineKey {
        (peer_key(&self.link), self.tag)
    }
}

/// A receive that the peer has posted.
#[derive(Clone)]
pub struct Credit {
    /// The peer's number for it.
    pub receive: u64,
    /// Where to write.
    pub advert: Arc<Advert>,
    /// A link that may still have bytes in flight to this receive. Only that link can keep them from landing after
    /// later ones.
    pub touched: Option<u64>,
    /// The send for which the peer was asked to post it again.
    pub asked_for: Option<u64>,
}

impl Credit {
    /// A new credit.
    pub fn new(receive: u64, advert: Advert) -> Self {
        Self { receive, advert: Arc::new(advert), touched: None, asked_for: None }
    }
}

/// A receive posted by this side.
#[derive(Clone)]
pub struct Receive {
    /// How it ends.
    pub transfer: Arc<Transfer>,
    /// Its link.
    pub link: Arc<Link>,
    /// The tag that sends must match.
    pub tag: u64,
    /// The advert through which the peer writes.
    pub buffer: u64,
    /// How many bytes fit.
    pub length: u64,
}

/// The next action for a line.
pub enum Action {
    /// Move the bytes of a send to its credit's buffer. If the send is larger, first check that this receive still
    /// exists: if it was withdrawn, the send takes the next one.
    Move(Send, Credit),
    /// The bytes of a send have been written: tell the receiver.
    Tell(Send, u64),
    /// Ask for this receive to be posted again, for a waiting send.
    Renew(Send, u64),
}

/// Why a matched pair was undone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gap {
    /// The receive is gone: the send takes the next one.
    Receive,
    /// The send has ended: the receive is used by the next one. Bytes may still be in flight to it over this link.
    Send { touched: Option<u64> },
    /// Both are gone.
    Both,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Moving,
    Moved,
    Told,
    /// The pair was undone. The send or the receive that is left returns to the line.
    Nothing,
}

/// A send matched with a credit. Either may be gone since.
struct Pair {
    id: u64,
    send: Option<Send>,
    credit: Option<Credit>,
    /// Whether the send fits its receive. If not, nothing is sent beside it, because the outcome decides which receive
    /// later sends get.
    fits: bool,
    stage: Stage,
}

#[derive(Default)]
struct Line {
    sends: VecDeque<Send>,
    credits: VecDeque<Credit>,
    pairs: VecDeque<Pair>,
}

#[derive(Default)]
struct Tables {
    lines: HashMap<LineKey, Line>,
    /// Unused credits, by peer.
    credit_counts: HashMap<PeerKey, usize>,
    credits: usize,
    sweep_at: usize,
    /// Receives by the number that the peer knows, which is the transfer's.
    receives: HashMap<u64, Receive>,
    posted: PostedReceives,
}

/// The sends and receives that wait for each other.
pub struct Matching {
    state: Mutex<Tables>,
    now_ms: fn() -> u64,
}

impl Matching {
    /// An empty table.
    pub fn new(now_ms: fn() -> u64) -> Self {
        Self { state: Mutex::default(), now_ms }
    }

    fn lock(&self) -> MutexGuard<'_, Tables> {
        self.state.lock_unpoisoned()
    }

    /// Adds a send at the end of its line.
    pub fn send(&self, send: Send) -> Vec<Action> {
        self.lock().at(&send.line_key(), |line| line.sends.push_back(send))
    }

    /// The bytes of a send have been written.
    pub fn moved(&self, line_key: &LineKey, id: u64) -> Vec<Action> {
        self.lock().at(line_key, |line| {
            if let Some(pair) = line.pairs.iter_mut().find(|pair| pair.id == id) {
                // Its receive may have been withdrawn meanwhile.
                pair.stage = if pair.credit.is_some() { Stage::Moved } else { Stage::Nothing };
            }
        })
    }

    /// The receiver has been told that a send's bytes are there.
    pub fn heard(&self, line_key: &LineKey, id: u64) -> Vec<Action> {
        self.lock().at(line_key, |line| line.pairs.retain(|pair| pair.id != id))
    }

    /// Undoes a matched pair.
    pub fn undo_pair(&self, line_key: &LineKey, id: u64, gap: Gap) -> Vec<Action> {
        self.lock().at(line_key, |line| {
            let Some(index) = line.pairs.iter().position(|pair| pair.id == id) else { return };
            let pair = &mut line.pairs[index];
            match gap {
                Gap::Receive => pair.credit = None,
                Gap::Send { touched } => {
                    pair.send = None;
                    if let Some(credit) = &mut pair.credit {
                        credit.touched = credit.touched.or(touched);
                    }
                }
                Gap::Both => {
                    line.pairs.remove(index);
                    return;
                }
            }
            pair.stage = Stage::Nothing;
        })
    }

    /// Adds a credit from a peer, or replaces one that had to be posted again.
    ///
    /// # Errors
    /// `Busy` if the peer has too many here.
    pub fn credit(&self, peer: &PeerKey, tag: u64, credit: Credit) -> Result<Vec<Action>, Refusal> {
        let mut state = self.lock();
        let line_key = (peer.clone(), tag);
        if state.lines.get_mut(&line_key).is_some_and(|line| line.renew(&credit)) {
            return Ok(state.at(&line_key, |_| {}));
        }
        let is_full = |state: &Tables| state.credit_counts.get(peer).is_some_and(|count| *count >= CREDITS_MAX);
        if is_full(&state) || state.credits >= state.sweep_at.max(SWEEP_MIN) {
            state.sweep((self.now_ms)());
        }
        if is_full(&state) {
            let detail = format!("{CREDITS_MAX} receives are already posted here and unused");
            return Err(Refusal::new(Code::Busy, detail));
        }
        Ok(state.at(&line_key, |line| line.credits.push_back(credit)))
    }

    /// A peer withdrew a receive. The peer itself refuses bytes that are in flight to it.
    pub fn withdrawn(&self, peer: &PeerKey, receive: u64) -> Vec<Action> {
        let mut state = self.lock();
        let is_it = |credit: &Credit| credit.receive == receive;
        let line_key = state.lines.iter().find_map(|(line_key, line)| {
            let has = line_key.0 == *peer
                && (line.credits.iter().any(is_it)
                    || line.pairs.iter().any(|pair| pair.credit.as_ref().is_some_and(is_it)));
            has.then(|| line_key.clone())
        });
        let Some(line_key) = line_key else { return Vec::new() };
        state.at(&line_key, |line| {
            line.credits.retain(|credit| !is_it(credit));
            for pair in &mut line.pairs {
                if pair.credit.take_if(|credit| is_it(credit)).is_some() && pair.stage == Stage::Moved {
                    pair.stage = Stage::Nothing;
                }
            }
        })
    }

    /// Whether one more receive may be posted to a peer.
    pub fn has_space(&self, peer: &PeerKey) -> bool {
        self.lock().posted.has_space(peer)
    }

    /// Adds a receive of this side.
    pub fn receive(&self, receive: Receive) {
        let mut state = self.lock();
        state.posted.add(peer_key(&receive.link));
        state.receives.insert(receive.transfer.id(), receive);
    }

    /// A receive that has not ended.
    pub fn find_receive(&self, number: u64) -> Option<Receive> {
        self.lock().receives.get(&number).cloned()
    }

    /// Changes the advert through which a receive gets its bytes. Returns whether the receive still exists.
    pub fn move_receive(&self, number: u64, buffer: u64) -> bool {
        self.lock().receives.get_mut(&number).is_some_and(|receive| {
            receive.buffer = buffer;
            true
        })
    }

    /// Removes a receive that has ended. Only its own peer may report that its bytes have landed.
    pub fn take_receive(&self, number: u64, from: Option<&PeerKey>) -> Option<Receive> {
        let mut state = self.lock();
        if from.is_some_and(|from| state.receives.get(&number).is_some_and(|receive| peer_key(&receive.link) != *from))
        {
            return None;
        }
        let receive = state.receives.remove(&number)?;
        state.posted.remove(&peer_key(&receive.link));
        Some(receive)
    }

    /// Removes a send that is not moving bytes now, because it waits for its receive or its turn. `transfer` identifies
    /// it.
    pub fn take_waiting(&self, transfer: u64) -> Option<(Send, Vec<Action>)> {
        let mut state = self.lock();
        let line_key = state.lines.iter().find_map(|(line_key, line)| line.has(transfer).then(|| line_key.clone()))?;
        let mut taken = None;
        let actions = state.at(&line_key, |line| taken = line.take(transfer));
        taken.map(|send| (send, actions))
    }

    /// Removes all sends.
    pub fn take_all_waiting(&self) -> Vec<Send> {
        let mut state = self.lock();
        state.credit_counts.clear();
        state.credits = 0;
        let lines = std::mem::take(&mut state.lines).into_values();
        lines.flat_map(|line| line.pairs.into_iter().filter_map(|pair| pair.send).chain(line.sends)).collect()
    }

    /// Removes all receives.
    pub fn take_all_receives(&self) -> Vec<Receive> {
        let mut state = self.lock();
        state.posted.clear();
        std::mem::take(&mut state.receives).into_values().collect()
    }

    /// The transfers of one link that wait here, sends and receives.
    pub fn of_link(&self, link: u64) -> Vec<u64> {
        let state = self.lock();
        let sends = state
            .lines
            .values()
            .flat_map(|line| line.pairs.iter().filter_map(|pair| pair.send.as_ref()).chain(&line.sends));
        let sends = sends.filter(|send| send.link.number == link).map(|send| send.transfer.id());
        let receives = state.receives.values().filter(|receive| receive.link.number == link);
        sends.chain(receives.map(|receive| receive.transfer.id())).collect()
    }

    /// Forgets the receives that a lost peer had posted.
    pub fn forget(&self, peer: &PeerKey) {
        self.lock().forget(|line_key, _| line_key.0 == *peer);
    }
}

impl Tables {
    /// Changes a line, which exists as long as there is anything in it.
    fn change<T>(&mut self, line_key: &LineKey, change: impl FnOnce(&mut Line) -> T) -> T {
        let line = self.lines.entry(line_key.clone()).or_default();
        let before = line.credits.len();
        let changed = change(line);
        let after = line.credits.len();
        if line.is_empty() {
            self.lines.remove(line_key);
        }
        if before != after {
            let count = self.credit_counts.entry(line_key.0.clone()).or_default();
            *count = *count + after - before;
            if *count == 0 {
                self.credit_counts.remove(&line_key.0);
            }
            self.credits = self.credits + after - before;
        }
        changed
    }

    /// Changes a line and returns the next actions.
    fn at(&mut self, line_key: &LineKey, change: impl FnOnce(&mut Line)) -> Vec<Action> {
        self.change(line_key, |line| {
            change(line);
            line.carry_out()
        })
    }

    fn sweep(&mut self, now_ms: u64) {
        self.forget(|_, credit| Grant::claimed_end(&credit.advert.grant).is_none_or(|end| end <= now_ms));
        self.sweep_at = self.credits * 2;
    }

    fn forget(&mut self, is_over: impl Fn(&LineKey, &Credit) -> bool) {
        let keys: Vec<LineKey> = self.lines.keys().cloned().collect();
        for line_key in keys {
            self.change(&line_key, |line| line.credits.retain(|credit| !is_over(&line_key, credit)));
        }
    }
}

impl Line {
    fn is_empty(&self) -> bool {
        self.sends.is_empty() && self.credits.is_empty() && self.pairs.is_empty()
    }

    /// Replaces a credit that had to be posted again. Returns whether there was one. Credits that were ever matched are
    /// all in front.
    fn renew(&mut self, credit: &Credit) -> bool {
        let spoiled = self.credits.iter_mut().take(PAIRS_MAX).find(|known| known.receive == credit.receive);
        spoiled.is_some_and(|known| {
            *known = credit.clone();
            true
        })
    }

    fn has(&self, transfer: u64) -> bool {
        let mut all = self.sends.iter().chain(self.pairs.iter().filter_map(|pair| pair.send.as_ref()));
        all.any(|send| send.transfer.id() == transfer)
    }

    /// Removes a send if its bytes are not moving and the receiver has not been told of it. If its bytes are about to
    /// move, the thread that would move them notices that it has ended.
    fn take(&mut self, transfer: u64) -> Option<Send> {
        if let Some(index) = self.sends.iter().position(|send| send.transfer.id() == transfer) {
            return self.sends.remove(index);
        }
        let pair = self.pairs.iter_mut().find(|pair| pair.id == transfer)?;
        match pair.stage {
            Stage::Told => None,
            Stage::Moving => pair.send.clone(),
            Stage::Moved | Stage::Nothing => {
                pair.stage = Stage::Nothing;
                pair.send.take()
            }
        }
    }

    /// The actions that are possible now.
    fn carry_out(&mut self) -> Vec<Action> {
        let mut actions = Vec::new();
        self.close_gap();
        if !self.pairs.iter().any(|pair| pair.stage == Stage::Nothing) {
            self.pair(&mut actions);
        }
        if let Some(first) = self.pairs.front_mut()
            && first.stage == Stage::Moved
            && let (Some(send), Some(credit)) = (&first.send, &first.credit)
        {
            first.stage = Stage::Told;
            actions.push(Action::Tell(send.clone(), credit.receive));
        }
        actions
    }

    /// Returns everything from the first undone pair on to the line, once none of it moves.
    fn close_gap(&mut self) {
        let Some(gap) = self.pairs.iter().position(|pair| pair.stage == Stage::Nothing) else { return };
        if self.pairs.iter().skip(gap).any(|pair| pair.stage == Stage::Moving) {
            return;
        }
        for pair in self.pairs.drain(gap..).rev() {
            if let Some(send) = pair.send {
                self.sends.push_front(send);
            }
            if let Some(credit) = pair.credit {
                self.credits.push_front(credit);
            }
        }
    }

    fn pair(&mut self, actions: &mut Vec<Action>) {
        while self.pairs.len() < PAIRS_MAX
            && self.pairs.iter().all(|pair| pair.fits)
            && let (Some(send), Some(credit)) = (self.sends.front(), self.credits.front_mut())
        {
            if credit.touched.is_some_and(|link| link != send.link.number) {
                if credit.asked_for.replace(send.transfer.id()) != Some(send.transfer.id()) {
                    actions.push(Action::Renew(send.clone(), credit.receive));
                }
                return;
            }
            let fits = send.span.len() as u64 <= credit.advert.size_bytes;
            if !fits && !self.pairs.is_empty() {
                // Decide this when the send is first in line: earlier receives may still be withdrawn.
                return;
            }
            let (Some(send), Some(credit)) = (self.sends.pop_front(), self.credits.pop_front()) else { return };
            self.pairs.push_back(Pair {
                id: send.transfer.id(),
                send: Some(send.clone()),
                credit: Some(credit.clone()),
                fits,
                stage: Stage::Moving,
            });
            actions.push(Action::Move(send, credit));
        }
    }
}

/// The peer at the other end of a link.
pub fn peer_key(link: &Link) -> PeerKey {
    (link.peer.name.clone(), link.peer.incarnation)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn credit(receive: u64, expires_at_ms: u64) -> Credit {
        let grant = Advert::grant_for([1; 16], receive, true, expires_at_ms).mint(&[2; 32]).into();
        let (owner, extent) = ("owner".to_owned(), None);
        let advert = Advert { buffer: receive, incarnation: 1, size_bytes: 10, writable: true, owner, grant, extent };
        Credit::new(receive, advert)
    }

    #[test]
    fn expired_credits_are_removed() {
        let matching = Matching::new(|| 1_000);
        let lasting = ("lives".to_owned(), 1);
        matching.credit(&lasting, 0, credit(0, 1_001)).unwrap();
        for life in 0..20 {
            for tag in 0..POSTED_MAX as u64 {
                matching.credit(&("died".to_owned(), life), tag, credit(tag, 1_000)).unwrap();
            }
        }
        let state = matching.lock();
        assert!(state.credits <= SWEEP_MIN && state.lines.len() == state.credits);
        assert_eq!(state.credit_counts.values().sum::<usize>(), state.credits);
        assert!(state.lines.contains_key(&(lasting, 0)));
    }
}
