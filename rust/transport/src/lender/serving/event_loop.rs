//! One thread that drives its share of the connections.
//!
//! The loop sleeps in epoll. After serving a request it polls the recently active connections directly, for at most the
//! spin allowance, so that a client that sends one request after the other is answered without a wake-up on either
//! side. If a third of recent waits outlasted the allowance, it does not spin. When idle it sleeps without a time-out.

use std::collections::{BTreeMap, VecDeque};
use std::net::TcpStream;
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use weft_sys::clock;
use weft_sys::lock::MutexExt;
use weft_sys::readiness::{Interest, Poller, Ready, Waker};
use weft_sys::socket;

use weft_wire::Refusal;

use super::Counters;
use super::connection::{Connection, Turn};
use super::server_config::ServerConfig;
use super::server_state::Shared;
use crate::Spin;
use crate::connections::base_stream::BaseStream;
use crate::connections::stream::Stream;

/// Tokens of descriptors that are not connections.
const TOKEN_WAKER: u64 = 0;
const TOKEN_FIRST: u64 = 1;
/// Most connections polled while spinning; with more active ones, epoll has events anyway.
const HOT_MAX: usize = 8;
/// Rounds over the hot connections between two calls of epoll.
const ROUNDS_PER_POLL: u32 = 32;
/// Rounds between two readings of the clock.
const ROUNDS_PER_TIME: u32 = 8;
/// Most connections of one loop that have not proved the secret; beyond that the oldest of them is closed. Proved
/// connections are counted separately, so that peers without the secret cannot keep others out.
const UNPROVED_MAX: usize = 64;
/// How often deadlines are checked while any is set.
const DEADLINE_TICK: Duration = Duration::from_millis(250);
/// While a server lacks connections or buffers, it closes those that hold one and have not moved for so many ticks.
const STALLED_TICKS: u32 = 8;
/// How often a message that waits for space tries again. Another loop may have made it.
const QUEUE_TICK: Duration = Duration::from_millis(2);

/// A connection, the request that waits on it, and its answer.
type LateAnswer = (u64, u64, Result<Vec<u8>, Refusal>);

/// How other threads reach a loop.
pub struct Mailbox {
    waker: Waker,
    accepted: Mutex<Vec<TcpStream>>,
    answers: Mutex<Vec<LateAnswer>>,
    closing: AtomicBool,
    revoking: AtomicBool,
    connections: AtomicUsize,
}

impl Mailbox {
    pub fn new() -> std::io::Result<Self> {
        Ok(Self {
            waker: Waker::new()?,
            accepted: Mutex::new(Vec::new()),
            answers: Mutex::new(Vec::new()),
            closing: AtomicBool::new(false),
            revoking: AtomicBool::new(false),
            connections: AtomicUsize::new(0),
        })
    }

    /// The number of connections the loop drives.
    pub fn connections(&self) -> usize {
        self.connections.load(Ordering::Relaxed)
    }

    /// Gives the loop a new connection.
    pub fn hand_over(&self, stream: TcpStream) {
        self.connections.fetch_add(1, Ordering::Relaxed);
        self.accepted.lock_unpoisoned().push(stream);
        self.waker.wake();
    }

    /// Passes on the answer to a message, for `request` of `connection`.
    pub fn answer(&self, connection: u64, request: u64, answer: Result<Vec<u8>, Refusal>) {
        self.answers.lock_unpoisoned().push((connection, request, answer));
        self.waker.wake();
    }

    /// Tells the loop to close the connections whose secret has been retired.
    pub fn revoke(&self) {
        self.revoking.store(true, Ordering::Release);
        self.waker.wake();
    }

    /// Tells the loop to finish the answers in progress and end.
    pub fn close(&self) {
        self.closing.store(true, Ordering::Release);
        self.waker.wake();
    }
}

/// The state of the loop.
pub struct EventLoop {
    index: usize,
    shared: Arc<Shared>,
    mailbox: Arc<Mailbox>,
    poller: Poller,
    /// By token. A tree, because the few hot connections are then found without computing a hash.
    connections: BTreeMap<u64, Connection>,
    token_next: u64,
    hot: Vec<u64>,
    /// Connections that used up their last turn and have more to do.
    unfinished: Vec<u64>,
    /// Connections whose message waits for space, in order of arrival.
    queued: VecDeque<u64>,
    /// The server's counts of refused connections and of shortages of buffers, at the last tick.
    turned_away_before: u64,
    shortages_before: u64,
    spin: Spin,
    /// When something last moved, or the current wait began.
    idle_since: Instant,
    unproved_max: usize,
    handshake_deadline: Duration,
    drain_deadline: Duration,
}

impl EventLoop {
    pub fn new(
        index: usize,
        shared: Arc<Shared>,
        mailbox: Arc<Mailbox>,
        config: &ServerConfig,
        loops_max: usize,
    ) -> std::io::Result<Self> {
        let poller = Poller::new()?;
        poller.add(mailbox.waker.as_fd(), TOKEN_WAKER, Interest::READ)?;
        Ok(Self {
            index,
            shared,
            mailbox,
            poller,
            connections: BTreeMap::new(),
            token_next: TOKEN_FIRST,
            hot: Vec::with_capacity(HOT_MAX),
            unfinished: Vec::new(),
            queued: VecDeque::new(),
            turned_away_before: 0,
            shortages_before: 0,
            spin: Spin::new(config.spin).that_serves().that_checks_cpu(),
            idle_since: clock::now(),
            // A quarter of the table is always left to proved connections.
            unproved_max: (config.connections_max * 3 / 4 / loops_max).clamp(1, UNPROVED_MAX),
            handshake_deadline: config.handshake_deadline,
            drain_deadline: config.drain_deadline,
        })
    }

    /// Drives connections until told to close, then finishes the answers in progress.
    pub fn run(mut self) {
        let mut ready = Ready::with_capacity(256);
        let mut tick_at = clock::now() + DEADLINE_TICK;
        while !self.mailbox.closing.load(Ordering::Acquire) {
            if !self.unfinished.is_empty() {
                // No socket event announces their work, so do not sleep: poll the other connections and go on.
                if self.poller.wait(&mut ready, Some(Duration::ZERO)).is_err() {
                    break;
                }
                self.serve_unfinished();
            } else if !self.serve_hot(&mut ready) {
                let tick = if self.queued.is_empty() { DEADLINE_TICK } else { QUEUE_TICK };
                let timeout = self.has_deadlines().then_some(tick);
                if self.poller.wait(&mut ready, timeout).is_err() {
                    break;
                }
                self.spin.waited(clock::since(self.idle_since));
                if self.spin.should_check_cpu() && self.has_peers_on_other_cpus(&ready) {
                    self.spin.peer_has_other_cpu();
                }
            }
            self.serve(&ready);
            self.serve_queued();
            let now = clock::now();
            if now >= tick_at {
                self.end_stalled(now);
                tick_at = now + DEADLINE_TICK;
            }
        }
        self.drain(&mut ready);
    }

    /// Spins over the hot connections. Returns whether to skip the sleep, because something moved or epoll has events.
    fn serve_hot(&mut self, ready: &mut Ready) -> bool {
        let started = clock::now();
        self.idle_since = started;
        let mut allowance = self.allowance(started);
        if allowance.is_zero() || self.hot.is_empty() {
            self.hot.clear();
            return false;
        }
        let mut round = 0u32;
        // Reading the clock in every round would cost a call each time. This is a reading from shortly before something
        // moved.
        let mut looked_at = started;
        loop {
            if round.is_multiple_of(ROUNDS_PER_TIME) {
                looked_at = clock::now();
            }
            let mut moved = false;
            let mut index = 0;
            while index < self.hot.len() {
                let token = self.hot[index];
                match self.turn(token) {
                    Turn::Moved | Turn::Unfinished => moved = true,
                    Turn::Idle => {}
                    Turn::Gone => {
                        self.hot.swap_remove(index);
                        continue;
                    }
                }
                index += 1;
            }
            round += 1;
            if moved {
                // Excludes the work itself: sending a large answer is not waiting.
                self.spin.waited(looked_at - self.idle_since);
                self.idle_since = clock::now();
                looked_at = self.idle_since;
            }
            if !self.unfinished.is_empty() {
                ready.clear();
                return true;
            }
            if round.is_multiple_of(ROUNDS_PER_POLL) {
                if self.poller.wait(ready, Some(Duration::ZERO)).is_err() || ready.tokens().next().is_some() {
                    return true;
                }
                let now = clock::now();
                allowance = self.allowance(now);
                let waited = now.duration_since(self.idle_since);
                if self.hot.is_empty() || waited > allowance {
                    self.hot.clear();
                    return false;
                }
                self.spin.yield_cpu(waited);
            }
        }
    }

    fn allowance(&mut self, now: Instant) -> Duration {
        // The thread that moves their payload needs the CPU more.
        self.hot.retain(|token| !self.connections.get(token).is_some_and(Connection::is_offloaded));
        let mid_transfer =
            self.hot.iter().any(|token| self.connections.get(token).is_some_and(Connection::is_mid_transfer));
        self.spin.mid_transfer(mid_transfer).allowance(now)
    }

    /// Whether peers sent something, and all of them from other CPUs.
    fn has_peers_on_other_cpus(&self, ready: &Ready) -> bool {
        let mut senders = ready.tokens().filter_map(|token| self.connections.get(&token)).peekable();
        senders.peek().is_some() && senders.all(|connection| !socket::shares_cpu(connection.socket()))
    }

    fn serve(&mut self, ready: &Ready) {
        let tokens: Vec<(u64, bool)> = ready.endings().collect();
        for (token, ended) in tokens {
            if token == TOKEN_WAKER {
                self.mailbox.waker.clear();
                self.take_accepted();
                self.take_answers();
                self.end_revoked();
            } else if self.connections.get(&token).is_some_and(Connection::is_waiting) {
                // The event may be old: its bytes may have been served before the connection began to wait. Only a
                // hang-up matters.
                if ended {
                    self.end(token);
                }
            } else if matches!(self.turn(token), Turn::Moved | Turn::Unfinished)
                && !self.hot.contains(&token)
                && self.hot.len() < HOT_MAX
            {
                self.hot.push(token);
            }
        }
    }

    /// Gives another turn to each connection that could not finish its work in the last.
    fn serve_unfinished(&mut self) {
        for token in std::mem::take(&mut self.unfinished) {
            self.turn(token);
        }
    }

    /// Lets waiting messages begin while there is space.
    fn serve_queued(&mut self) {
        while let Some(&token) = self.queued.front() {
            self.turn(token);
            if self.connections.get(&token).is_some_and(Connection::is_queued) {
                return;
            }
            self.queued.pop_front();
        }
    }

    fn turn(&mut self, token: u64) -> Turn {
        let Some(connection) = self.connections.get_mut(&token) else { return Turn::Gone };
        let interest = connection.interest();
        let turn = connection.turn(&self.shared);
        if turn == Turn::Gone {
            self.end(token);
            return Turn::Gone;
        }
        if connection.is_duplex() {
            self.remove(token).into_iter().for_each(|connection| connection.hand_over(&self.shared));
            return Turn::Gone;
        }
        if turn == Turn::Unfinished && !self.unfinished.contains(&token) {
            self.unfinished.push(token);
        }
        if connection.is_queued() && !self.queued.contains(&token) {
            self.queued.push_back(token);
        }
        let wanted = connection.interest();
        if wanted != interest && self.poller.change(connection.socket(), token, wanted).is_err() {
            self.end(token);
            return Turn::Gone;
        }
        turn
    }

    fn take_accepted(&mut self) {
        let accepted = std::mem::take(&mut *self.mailbox.accepted.lock_unpoisoned());
        for stream in accepted {
            self.make_room_for_unproved();
            let token = self.token_next;
            self.token_next += 1;
            let stream = match BaseStream::accept(stream, self.shared.identity.tls.as_deref()).map(Stream::new) {
                Ok(stream) if self.poller.add(&stream, token, Interest::READ).is_ok() => stream,
                _ => {
                    self.mailbox.connections.fetch_sub(1, Ordering::Relaxed);
                    continue;
                }
            };
            self.connections
                .insert(token, Connection::new(stream, self.index, token, clock::now() + self.handshake_deadline));
        }
    }

    fn take_answers(&mut self) {
        let answers = std::mem::take(&mut *self.mailbox.answers.lock_unpoisoned());
        for (token, request, answer) in answers {
            let Some(connection) = self.connections.get_mut(&token) else { continue };
            connection.answered(&self.shared, request, answer);
            // It polled for nothing while it waited; now the interest depends on the state after this turn.
            self.turn(token);
            if let Some(connection) = self.connections.get(&token)
                && self.poller.change(connection.socket(), token, connection.interest()).is_err()
            {
                self.end(token);
            }
        }
    }

    fn end_revoked(&mut self) {
        if self.mailbox.revoking.swap(false, Ordering::Acquire) {
            let revoked = self.connections.iter().filter(|(_, connection)| connection.is_revoked(&self.shared));
            for token in revoked.map(|(token, _)| *token).collect::<Vec<_>>() {
                self.end(token);
            }
        }
    }

    fn make_room_for_unproved(&mut self) {
        let unproved = self.connections.iter().filter(|(_, connection)| !connection.is_proved());
        let (count, oldest) = (unproved.clone().count(), unproved.map(|(token, _)| *token).min());
        if count >= self.unproved_max
            && let Some(oldest) = oldest
        {
            Counters::add(&self.shared.counters.connections_turned_away, 1);
            self.end(oldest);
        }
    }

    fn end(&mut self, token: u64) {
        if let Some(connection) = self.remove(token) {
            socket::end(connection.socket());
            Counters::add(&self.shared.counters.connections_closed, 1);
        }
    }

    fn remove(&mut self, token: u64) -> Option<Connection> {
        let connection = self.connections.remove(&token)?;
        let _ = self.poller.remove(connection.socket());
        self.mailbox.connections.fetch_sub(1, Ordering::Relaxed);
        Some(connection)
    }

    fn has_deadlines(&self) -> bool {
        self.connections.values().any(|connection| connection.deadline().is_some())
    }

    fn end_stalled(&mut self, now: Instant) {
        let (turned_away, shortages) =
            (self.shared.turned_away.load(Ordering::Relaxed), self.shared.buffers.shortages());
        let lacks_connections = std::mem::replace(&mut self.turned_away_before, turned_away) != turned_away;
        let lacks_buffers =
            std::mem::replace(&mut self.shortages_before, shortages) != shortages || self.shared.buffers.is_exceeded();
        let mut stalled = Vec::new();
        for (token, connection) in &mut self.connections {
            let is_needed = lacks_connections || (lacks_buffers && connection.has_large_buffer());
            let is_late = connection.deadline().is_some_and(|deadline| now >= deadline);
            if (connection.tick() >= STALLED_TICKS && is_needed) || is_late {
                stalled.push(*token);
            }
        }
        for token in stalled {
            Counters::add(&self.shared.counters.connections_stalled, 1);
            self.end(token);
        }
    }

    /// Finishes the frames and answers in progress, within the drain deadline, and closes the rest.
    fn drain(&mut self, ready: &mut Ready) {
        let deadline = clock::now() + self.drain_deadline;
        let mut tokens: Vec<u64> = self.connections.keys().copied().collect();
        loop {
            tokens.retain(|token| match self.connections.get(token) {
                Some(connection) if connection.is_busy() => true,
                _ => {
                    self.end(*token);
                    false
                }
            });
            let left = deadline.saturating_duration_since(clock::now());
            let wait = if self.unfinished.is_empty() { left.min(DEADLINE_TICK) } else { Duration::ZERO };
            if tokens.is_empty() || left.is_zero() || self.poller.wait(ready, Some(wait)).is_err() {
                return;
            }
            self.mailbox.waker.clear();
            self.serve(ready);
            self.serve_unfinished();
            self.serve_queued();
        }
    }
}
