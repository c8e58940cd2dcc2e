//! One thread's connections to temporary regions, and its reads in flight.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Instant;

use weft_page_io::Reactor;
use weft_page_io::page_source::{PageChannel, PageSource};

use crate::read::{Checksums, Read};

/// A read has at most so many requests. Their ids are consecutive.
const RUNS_MAX: u64 = 64;

/// A channel is closed once its source is gone.
type Channel = (Weak<dyn PageSource>, Box<dyn PageChannel>);

/// Receives remote pages, expands and verifies them. The buffers of its reads must outlive it.
pub struct Reader<T> {
    channels: BTreeMap<usize, Channel>,
    /// Each with the number of its requests that have not ended.
    in_flight: BTreeMap<u64, (Read<T>, usize)>,
    started: u64,
    last_region: usize,
    checksums: Checksums,
}

impl<T> Reader<T> {
    /// It connects when it is first used.
    pub fn new(checksums: Checksums) -> Self {
        Self { channels: BTreeMap::new(), in_flight: BTreeMap::new(), started: 0, last_region: 0, checksums }
    }

    /// Accepts a read, as [`PageChannel::submit`] does.
    pub fn submit(&mut self, read: Read<T>, deadline: Instant, is_optional: bool) {
        self.started += 1;
        for (id, run) in (self.started * RUNS_MAX..).zip(&read.runs) {
            let open = || (Arc::downgrade(&run.source), run.source.channel());
            let (_, channel) = self.channels.entry(run.region).or_insert_with(open);
            channel.submit(read.request(run, id, deadline, is_optional));
            self.last_region = run.region;
        }
        let requests = read.runs.len();
        self.in_flight.insert(self.started, (read, requests));
    }

    /// Sends and receives, and closes the connections of released regions. Returns the reads that have ended.
    pub fn advance(&mut self, reactor: &mut Reactor) -> Vec<Read<T>> {
        let (mut completions, mut ended) = (Vec::new(), Vec::new());
        self.channels.retain(|_, (source, channel)| {
            channel.advance(reactor, &mut completions);
            source.strong_count() > 0
        });
        for (id, result) in completions {
            let (read, requests) = self.in_flight.get_mut(&(id / RUNS_MAX)).expect("it was started");
            match result {
                Ok(reply) => reply.fill_zeros(),
                Err(error) => read.fail((id % RUNS_MAX) as usize, error),
            }
            *requests -= 1;
            if *requests == 0 {
                read.expand_and_verify(self.checksums);
                ended.extend(self.in_flight.remove(&(id / RUNS_MAX)).map(|(read, _)| read));
            }
        }
        ended
    }

    /// The channel that got the last request.
    pub fn last_channel(&self) -> Option<&dyn PageChannel> {
        self.channels.get(&self.last_region).map(|(_, channel)| channel.as_ref())
    }

    /// Closes all connections, and returns the reads that had not ended.
    pub fn cancel(&mut self) -> Vec<Read<T>> {
        self.channels.clear();
        std::mem::take(&mut self.in_flight).into_values().map(|(read, _)| read).collect()
    }
}
