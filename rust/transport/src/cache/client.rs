//! Finds, reads and stores the blocks of one cache, at all of its lenders at once. Any trouble with a lender is a miss.
//!
//! A block lies whole on the lender with the highest hash of both (rendezvous hashing), so a lender that comes or goes
//! moves only its own keys. A lender that fails or is late is not asked for a while; calls do not prolong that.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, RwLock};
use std::time::{Duration, Instant};

use twox_hash::XxHash3_64;
use weft_sys::clock;
use weft_sys::lock::{MutexExt, RwLockExt};
use weft_sys::memory::{Span, Spans};
use weft_wire::{
    BLOCKS_MOVED_MAX, CacheHead, CacheOperation, Header, Kind, PAYLOAD_BYTES_MAX, RESERVED_BLOCKS, WireError,
};

use crate::{ConnectOptions, Identity, Lane, Reply, Request, TcpLane, TransportError, parts, question};

/// How long a lender that failed is left alone.
const REST: Duration = Duration::from_secs(2);
/// Most keys of one look-up. With the longest keys, that is half of the largest message.
const KEYS_ASKED_MAX: usize = 8192;
/// Most idle connections to one lender: one for each thread of a busy program.
const IDLE_LANES_MAX: usize = 16;
/// Bytes may take this many times as long as they did lately.
const SLOWER_MAX: f64 = 10.0;
/// The speed that is assumed before one was measured, in bytes a second: that of 100 Mbit/s.
const SPEED_FIRST: f64 = 1e7;
/// Smaller transfers say little about the speed.
const MEASURED_BYTES_MIN: u64 = 1 << 20;

/// A machine that holds a part of the cache.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CacheLender {
    /// The node's id.
    pub node: String,
    /// Its data port.
    pub address: SocketAddr,
    /// It gets keys in proportion to this.
    pub weight: u64,
    /// How much of the cache it may hold.
    pub share_bytes: u64,
}

/// A key, and the memory of its block. Look-ups have none.
#[derive(Clone, Copy)]
pub struct KeyedSpan<'a> {
    /// At most [`weft_wire::KEY_BYTES_MAX`] bytes.
    pub key: &'a [u8],
    /// The caller keeps it valid during the call.
    pub span: Span,
}

/// The connections to a lender, and how it has behaved. They outlast changes of its weight.
struct Contact {
    idle: Vec<TcpLane>,
    rests_until: Option<Instant>,
    bytes_per_s: f64,
    trouble: Option<String>,
}

struct Home {
    lender: CacheLender,
    seed: u64,
    contact: Arc<Mutex<Contact>>,
}

/// The client of one cache. Threads may share it.
pub struct CacheClient {
    identity: Identity,
    options: ConnectOptions,
    /// How long a lender may take to begin an answer.
    patience: Duration,
    /// The cache's id, and its lenders.
    homes: RwLock<Arc<(u64, Vec<Home>)>>,
}

impl CacheClient {
    /// A client without lenders, for which everything is a miss.
    pub fn new(identity: Identity, options: ConnectOptions, patience: Duration) -> Self {
        Self { identity, options, patience, homes: RwLock::default() }
    }

    /// Uses these lenders from now on.
    pub fn set_lenders(&self, cache: u64, lenders: Vec<CacheLender>) {
        let mut homes = self.homes.write_unpoisoned();
        let home = |lender: CacheLender| {
            let known =
                homes.1.iter().find(|old| (&old.lender.node, old.lender.address) == (&lender.node, lender.address));
            let new = || Contact { idle: Vec::new(), rests_until: None, bytes_per_s: SPEED_FIRST, trouble: None };
            let contact = known.map_or_else(|| Arc::new(Mutex::new(new())), |old| Arc::clone(&old.contact));
            Home { seed: XxHash3_64::oneshot(lender.node.as_bytes()), lender, contact }
        };
        *homes = Arc::new((cache, lenders.into_iter().map(home).collect()));
    }

    /// Connects to lenders that have no idle connection, with more time than a call has. For a background thread.
    pub fn connect(&self) {
        let homes = Arc::clone(&self.homes.read_unpoisoned());
        let lacking = homes.1.iter().filter(|home| home.contact.lock_unpoisoned().idle.is_empty());
        in_parallel(lacking.collect(), |home| {
            let lane = self.new_lane(home, self.options.timeout);
            let mut contact = home.contact.lock_unpoisoned();
            match lane {
                Ok(lane) => contact.idle.push(lane),
                Err(error) => contact.rest(&error),
            }
        });
    }

    /// The size of each block that is there.
    pub fn sizes(&self, blocks: &[KeyedSpan<'_>]) -> Vec<Option<u64>> {
        self.at_homes(blocks, 0, |call, blocks| call.sizes(CacheOperation::Find, blocks))
    }

    /// Removes blocks, and returns the size of each that was there.
    pub fn remove(&self, blocks: &[KeyedSpan<'_>]) -> Vec<Option<u64>> {
        self.at_homes(blocks, 0, |call, blocks| call.sizes(CacheOperation::Drop, blocks))
    }

    /// Fills the memory of each block that is there with this size. That of a miss may be overwritten too.
    pub fn get(&self, blocks: &[KeyedSpan<'_>]) -> Vec<bool> {
        self.at_homes(blocks, 0, |call, blocks| call.get(blocks))
    }

    /// Stores the blocks that are not there. Returns for each whether it is there now, or another writer brings it.
    pub fn put(&self, blocks: &[KeyedSpan<'_>], lasts_ms: u64) -> Vec<bool> {
        self.at_homes(blocks, lasts_ms, |call, blocks| call.put(blocks))
    }

    /// Each lender's counts in the order of [`crate::CacheCounts::to_array`], or why it did not answer.
    pub fn counts(&self) -> Vec<(String, Result<Vec<u64>, String>)> {
        let homes = Arc::clone(&self.homes.read_unpoisoned());
        in_parallel(homes.1.iter().collect(), |home| {
            let counts = self.call(homes.0, home, 0, |call| call.numbers(CacheOperation::Count, &[], 7));
            let trouble = || home.contact.lock_unpoisoned().trouble.clone().unwrap_or_default();
            (home.lender.node.clone(), counts.ok_or_else(trouble))
        })
    }

    /// Runs `step` at each lender until it has done all of that lender's blocks. It does as many as it returns results.
    fn at_homes<T: Clone + Default + Send>(
        &self,
        blocks: &[KeyedSpan<'_>],
        lasts_ms: u64,
        step: impl Fn(&mut Call<'_>, &[KeyedSpan<'_>]) -> Result<Vec<T>, TransportError> + Sync,
    ) -> Vec<T> {
        let shared = Arc::clone(&self.homes.read_unpoisoned());
        let (cache, homes) = (shared.0, &shared.1);
        let at_home = |home: &Home, own: &[KeyedSpan<'_>]| {
            let mut results = Vec::new();
            while results.len() < own.len()
                && let Some(more) = self.call(cache, home, lasts_ms, |call| step(call, &own[results.len()..]))
            {
                if results.is_empty() { results = more } else { results.extend(more) }
            }
            results.resize(own.len(), T::default());
            results
        };
        match (&homes[..], blocks) {
            ([], _) | (_, []) => return vec![T::default(); blocks.len()],
            ([home], _) => return at_home(home, blocks),
            (_, [block]) => return at_home(&homes[home_of(homes, block.key)], blocks),
            _ => {}
        }
        let places: Vec<usize> = blocks.iter().map(|block| home_of(homes, block.key)).collect();
        let mut groups = vec![Vec::new(); homes.len()];
        places.iter().zip(blocks).for_each(|(place, block)| groups[*place].push(*block));
        let used: Vec<usize> = (0..homes.len()).filter(|place| !groups[*place].is_empty()).collect();
        let mut results = vec![Vec::new().into_iter(); homes.len()];
        for (place, done) in in_parallel(used, |place| (place, at_home(&homes[place], &groups[place]))) {
            results[place] = done.into_iter();
        }
        places.iter().map(|place| results[*place].next().unwrap_or_default()).collect()
    }

    /// Runs one request at a lender; `None` if the lender rests or fails.
    fn call<T>(
        &self,
        cache: u64,
        home: &Home,
        lasts_ms: u64,
        request: impl Fn(&mut Call<'_>) -> Result<T, TransportError>,
    ) -> Option<T> {
        let began = clock::now();
        let (idle, bytes_per_s) = {
            let mut contact = home.contact.lock_unpoisoned();
            if contact.rests_until.is_some_and(|until| began < until) {
                return None;
            }
            (contact.idle.pop(), contact.bytes_per_s)
        };
        let head = CacheHead { cache, share_bytes: home.lender.share_bytes, lasts_ms };
        let over = |mut lane: TcpLane| {
            let mut call = Call { lane: &mut lane, head, deadline: began + self.patience, bytes_per_s, moved_bytes: 0 };
            let result = request(&mut call)?;
            Ok((result, call.moved_bytes, lane))
        };
        let anew = || over(self.new_lane(home, self.patience.saturating_sub(clock::since(began)))?);
        // The lender may have closed an idle connection, or was restarted.
        let outcome = match idle.map(over) {
            Some(Err(_)) if clock::since(began) < self.patience => anew(),
            tried => tried.unwrap_or_else(anew),
        };
        let mut contact = home.contact.lock_unpoisoned();
        let (result, moved_bytes, lane) = outcome.inspect_err(|error| contact.rest(error)).ok()?;
        if moved_bytes >= MEASURED_BYTES_MIN {
            contact.bytes_per_s = f64::midpoint(bytes_per_s, moved_bytes as f64 / clock::since(began).as_secs_f64());
        }
        if contact.idle.len() < IDLE_LANES_MAX {
            contact.idle.push(lane);
        }
        Some(result)
    }

    fn new_lane(&self, home: &Home, timeout: Duration) -> Result<TcpLane, TransportError> {
        let options = ConnectOptions { timeout: timeout.max(Duration::from_millis(1)), ..self.options.clone() };
        TcpLane::connect(home.lender.address, &home.lender.node, &self.identity, &options)
    }
}

impl Contact {
    fn rest(&mut self, error: &TransportError) {
        self.idle.clear();
        (self.rests_until, self.bytes_per_s) = (Some(clock::now() + REST), SPEED_FIRST);
        self.trouble = Some(error.to_string());
    }
}

/// One request and its answer.
struct Call<'a> {
    lane: &'a mut TcpLane,
    head: CacheHead,
    /// It grows with the bytes that are moved.
    deadline: Instant,
    bytes_per_s: f64,
    moved_bytes: u64,
}

impl Call<'_> {
    fn sizes(
        &mut self,
        operation: CacheOperation,
        blocks: &[KeyedSpan<'_>],
    ) -> Result<Vec<Option<u64>>, TransportError> {
        let blocks = &blocks[..blocks.len().min(KEYS_ASKED_MAX)];
        Ok(self.numbers(operation, blocks, blocks.len())?.into_iter().map(|size| size.checked_sub(1)).collect())
    }

    fn numbers(
        &mut self,
        operation: CacheOperation,
        blocks: &[KeyedSpan<'_>],
        count: usize,
    ) -> Result<Vec<u64>, TransportError> {
        let mut answer = vec![0; 8 * count];
        let into = [Span::of(&mut answer)];
        let reply = self.ask(operation, blocks, &into)?;
        self.receive(reply, &into)?;
        Ok(answer.as_chunks().0.iter().map(|number| u64::from_le_bytes(*number)).collect())
    }

    fn get(&mut self, blocks: &[KeyedSpan<'_>]) -> Result<Vec<bool>, TransportError> {
        let blocks = first_request(blocks);
        let all: Spans = blocks.iter().map(|block| block.span).filter(|span| !span.is_empty()).collect();
        let reply = self.ask(CacheOperation::Get, blocks, &all)?;
        let hits = reply.header.tag;
        let (spans, bytes) = self.marked(blocks, hits);
        // Bytes come with the answer only if no block before a hit is missing, because their place is known then.
        let mut begun = (reply.bytes() > 0).then_some(reply);
        for frame in frames(&spans, bytes) {
            let reply = begun.take().map_or_else(|| self.ask(CacheOperation::More, &[], &frame), Ok)?;
            self.receive(reply, &frame)?;
        }
        begun.map_or(Ok(()), |unwanted| self.receive(unwanted, &[]))?;
        Ok(bits(hits, blocks.len()))
    }

    fn put(&mut self, blocks: &[KeyedSpan<'_>]) -> Result<Vec<bool>, TransportError> {
        let blocks = first_request(blocks);
        let reply = self.ask(CacheOperation::Reserve, blocks, &[])?;
        self.receive(reply, &[])?;
        let (spans, bytes) = self.marked(blocks, reply.header.tag);
        for frame in frames(&spans, bytes) {
            let length = frame.iter().map(|span| span.len() as u64).sum();
            let header = Header { handle: RESERVED_BLOCKS, length, ..Header::new(Kind::Write, 0) };
            self.lane.post(Request { header, ranges: &[], payload: &frame }, self.deadline)?;
            let written = self.lane.begin(&[], self.deadline)?;
            self.receive(written, &[])?;
        }
        Ok(bits(reply.header.tag | reply.header.offset, blocks.len()))
    }

    fn ask(
        &mut self,
        operation: CacheOperation,
        blocks: &[KeyedSpan<'_>],
        into: &[Span],
    ) -> Result<Reply, TransportError> {
        let payload = self.head.encode(blocks.iter().map(|block| (block.key, block.span.len() as u64)));
        let header = question(operation.topic(), payload.len());
        self.lane.post(Request { header, ranges: &[], payload: &[Span::of_const(&payload)] }, self.deadline)?;
        self.lane.begin(into, self.deadline)
    }

    /// Receives the rest of an answer, which must fill `into` exactly.
    fn receive(&mut self, reply: Reply, into: &[Span]) -> Result<(), TransportError> {
        if reply.bytes() != into.iter().map(|span| span.len()).sum::<usize>() {
            let cause = WireError::Payload("the answer has another length than the blocks");
            return Err(TransportError::Garbage { peer: self.lane.peer().name.clone(), cause });
        }
        if reply.filled < reply.bytes() {
            self.lane.fill(into, reply.filled, reply.bytes(), self.deadline)?;
        }
        Ok(())
    }

    /// The memory of the blocks whose bits are set, and its size. Adds the time that it may take to the deadline.
    fn marked(&mut self, blocks: &[KeyedSpan<'_>], marks: u64) -> (Spans, u64) {
        let marked =
            blocks.iter().enumerate().filter(|(index, block)| marks >> index & 1 == 1 && !block.span.is_empty());
        let spans: Spans = marked.map(|(_, block)| block.span).collect();
        self.moved_bytes = spans.iter().map(|span| span.len() as u64).sum();
        self.deadline += Duration::from_secs_f64(SLOWER_MAX * self.moved_bytes as f64 / self.bytes_per_s);
        (spans, self.moved_bytes)
    }
}

/// The first blocks that fit one frame, and at least one. A lender keeps them in place until all have moved.
fn first_request<'a, 'b>(blocks: &'a [KeyedSpan<'b>]) -> &'a [KeyedSpan<'b>] {
    let mut bytes = 0;
    let fitting = blocks.iter().take(BLOCKS_MOVED_MAX).take_while(|block| {
        bytes += block.span.len() as u64;
        bytes <= PAYLOAD_BYTES_MAX
    });
    &blocks[..fitting.count().max(1)]
}

fn frames(spans: &[Span], bytes: u64) -> impl Iterator<Item = Spans> {
    let (bytes, step) = (bytes as usize, PAYLOAD_BYTES_MAX as usize);
    (0..bytes).step_by(step).map(move |start| parts(spans, start, start + step).collect())
}

fn bits(marks: u64, count: usize) -> Vec<bool> {
    (0..count).map(|index| marks >> index & 1 == 1).collect()
}

/// The lender of a key. With a score of weight / -ln(u), each lender gets keys in proportion to its weight.
fn home_of(homes: &[Home], key: &[u8]) -> usize {
    let hash = XxHash3_64::oneshot(key).to_le_bytes();
    let score = |home: &Home| {
        let uniform = ((XxHash3_64::oneshot_with_seed(home.seed, &hash) >> 12) as f64 + 0.5) / (1u64 << 52) as f64;
        home.lender.weight as f64 / -uniform.ln()
    };
    let best = homes.iter().map(score).enumerate().max_by(|one, other| one.1.total_cmp(&other.1));
    best.expect("there is a lender").0
}

/// Does the first job in this thread, and each other in one of its own. Jobs without a thread have no result.
fn in_parallel<J: Send, T: Send>(jobs: Vec<J>, work: impl Fn(J) -> T + Sync) -> Vec<T> {
    let (mut jobs, work) = (jobs.into_iter(), &work);
    let first = jobs.next();
    std::thread::scope(|scope| {
        let start = |job| std::thread::Builder::new().spawn_scoped(scope, move || work(job)).ok();
        let others: Vec<_> = jobs.filter_map(start).collect();
        let others =
            others.into_iter().map(|thread| thread.join().unwrap_or_else(|why| std::panic::resume_unwind(why)));
        first.map(work).into_iter().chain(others).collect()
    })
}
