//! One thread's reads from a region on a disk.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use weft_page_io::page_source::{Completion, PageChannel, PageRead, PageReply};
use weft_page_io::{FetchError, Reactor};

use super::page_file::{Buffer, PageFile};
use super::threads::Threads;

type Outcome = (u64, Result<Buffer, FetchError>);

/// A read from a disk cannot be cancelled. So it fills a buffer of its own, which may outlive its deadline and this channel.
pub struct Channel {
    file: Arc<PageFile>,
    threads: Arc<Threads>,
    unstarted: Vec<PageRead>,
    started: BTreeMap<u64, PageRead>,
    sender: Sender<Outcome>,
    outcomes: Receiver<Outcome>,
}

impl Channel {
    pub fn new(file: Arc<PageFile>, threads: Arc<Threads>) -> Self {
        let (sender, outcomes) = channel();
        Self { file, threads, unstarted: Vec::new(), started: BTreeMap::new(), sender, outcomes }
    }

    fn start(&mut self, read: PageRead, reactor: &Reactor) {
        let (file, sender, waker) = (Arc::clone(&self.file), self.sender.clone(), Arc::clone(reactor.waker()));
        let (id, page, buffer) = (read.id, read.page, Buffer::new(read.into.len()));
        let job = move || {
            let _ = sender.send((id, file.read(page, buffer)));
            waker.wake();
        };
        if read.is_optional {
            self.threads.run(job);
        } else {
            self.threads.run_first(job);
        }
        self.started.insert(id, read);
    }

    fn deliver(&self, read: &PageRead, mut buffer: Buffer) -> PageReply {
        read.into.copy_from(buffer.bytes());
        PageReply { pages: read.into, zero_map: 0, bytes: read.into.len(), home: Arc::clone(&self.file.folder) }
    }
}

impl PageChannel for Channel {
    fn submit(&mut self, read: PageRead) {
        self.unstarted.push(read);
    }

    fn advance(&mut self, reactor: &mut Reactor, done: &mut Vec<Completion>) {
        for read in std::mem::take(&mut self.unstarted) {
            self.start(read, reactor);
        }
        for (id, result) in self.outcomes.try_iter() {
            if let Some(read) = self.started.remove(&id) {
                done.push((id, result.map(|buffer| self.deliver(&read, buffer))));
            }
        }
        let overdue = self.started.extract_if(.., |_, read| read.deadline <= reactor.now());
        done.extend(overdue.map(|(id, _)| (id, Err(self.file.error("a read has timed out")))));
        self.started.values().for_each(|read| reactor.wake_at(read.deadline));
    }
}
