//! Joins the replies of reads that a channel has split, because their pages are stored apart.

use std::collections::BTreeMap;
use std::sync::Arc;

use weft_page_io::FetchError;
use weft_page_io::page_source::{Completion, PAGE, PageRead, PageReply};

struct Whole {
    result: Result<PageReply, FetchError>,
    /// Parts in flight, plus one until all were added.
    open: u32,
}

/// The split reads of one channel.
pub(crate) struct SplitReads {
    wholes: BTreeMap<u64, Whole>,
    /// By the part's id: the id of its read, and its first page there.
    parts: BTreeMap<u64, (u64, u32)>,
    next_id: u64,
    done: Vec<Completion>,
}

impl SplitReads {
    pub fn new() -> Self {
        Self { wholes: BTreeMap::new(), parts: BTreeMap::new(), next_id: 0, done: Vec::new() }
    }

    /// Begins a read. It ends when it was [closed](Self::close) and all its parts have ended.
    pub fn open(&mut self, read: &PageRead, home: &Arc<str>) {
        let reply = PageReply { pages: read.into, zero_map: 0, bytes: 0, home: Arc::clone(home) };
        self.wholes.insert(read.id, Whole { result: Ok(reply), open: 1 });
    }

    /// Adds a part that reads `count` pages from `page` on, into the memory of the read from its page `index` on.
    pub fn part(&mut self, read: &PageRead, index: u32, page: u64, count: u32) -> PageRead {
        self.wholes.get_mut(&read.id).expect("it is open").open += 1;
        self.next_id += 1;
        self.parts.insert(self.next_id, (read.id, index));
        let into = read.into.part(index as usize * PAGE, count as usize * PAGE).expect("a part of the read");
        PageRead { id: self.next_id, page, count, into, ..*read }
    }

    /// No more parts follow.
    pub fn close(&mut self, id: u64) {
        let whole = self.wholes.get_mut(&id).expect("it is open");
        whole.open -= 1;
        if whole.open == 0 {
            self.done.extend(self.wholes.remove(&id).map(|whole| (id, whole.result)));
        }
    }

    /// Ends a part. `finish` may change its reply. After an error the read still waits for its other parts, which write
    /// into its memory.
    pub fn complete(
        &mut self,
        (id, result): Completion,
        finish: impl FnOnce(PageReply) -> Result<PageReply, FetchError>,
    ) {
        let (read, index) = self.parts.remove(&id).expect("a part ends once");
        let whole = &mut self.wholes.get_mut(&read).expect("it has a part").result;
        match (result.and_then(finish), whole.as_mut()) {
            (Ok(part), Ok(reply)) => {
                reply.zero_map |= part.zero_map << index;
                if reply.bytes == 0 {
                    reply.home = part.home;
                }
                reply.bytes += part.bytes;
            }
            (Err(error), Ok(_)) => *whole = Err(error),
            (_, Err(_)) => {}
        }
        self.close(read);
    }

    /// Appends the reads that have ended.
    pub fn take_done(&mut self, done: &mut Vec<Completion>) {
        done.append(&mut self.done);
    }
}
