//! The memory and the threads of one simulated process. A page is one number.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use weft_paging::sharing::{Bytes, Fetched, Host, Loss, Mode, Reply, Resolution};

#[derive(Clone, Copy, Debug)]
pub struct Mapped {
    pub value: u64,
    pub is_writable: bool,
}

/// An access that has not ended.
#[derive(Clone, Copy, Debug)]
pub struct Access {
    pub page: u64,
    pub is_write: bool,
    /// Since when it waits in a fault.
    pub asleep_since: Option<Instant>,
}

pub struct Memory {
    pub mode: Mode,
    pub now: Instant,
    pub pages: BTreeMap<u64, Mapped>,
    pub marks: BTreeMap<u64, Loss>,
    pub pinned: BTreeSet<u64>,
    pub threads: [Option<Access>; 2],
    /// For each page that is being fetched, its last value when the fault began.
    pub floors: BTreeMap<u64, u64>,
    /// What has happened since the simulation last looked.
    pub installed: Vec<(u64, u64)>,
    pub lost: Vec<(u64, Loss)>,
    pub replies: Vec<(u64, Reply)>,
}

impl Memory {
    pub fn new(mode: Mode, now: Instant) -> Self {
        let (pages, marks, pinned, threads, floors, installed, lost, replies) = Default::default();
        Self { mode, now, pages, marks, pinned, threads, floors, installed, lost, replies }
    }
}

impl Host for Memory {
    fn now(&mut self) -> Instant {
        self.now
    }

    fn install(&mut self, page: u64, content: Option<&Bytes>, for_writing: bool) -> bool {
        let value = content.map_or(0, |bytes| u64::from_le_bytes(bytes[..].try_into().expect("one number")));
        let is_writable = for_writing || self.mode == Mode::FirstTouch;
        assert!(self.pages.insert(page, Mapped { value, is_writable }).is_none(), "a mapped page was installed");
        self.installed.push((page, value));
        self.marks.remove(&page);
        self.wake(page);
        true
    }

    fn unprotect(&mut self, page: u64) {
        self.pages.get_mut(&page).expect("a missing page was unprotected").is_writable = true;
        self.wake(page);
    }

    fn wake(&mut self, page: u64) {
        self.threads
            .iter_mut()
            .flatten()
            .filter(|access| access.page == page)
            .for_each(|access| access.asleep_since = None);
    }

    fn give_up(&mut self, page: u64, loss: Loss) {
        assert!(!self.pages.contains_key(&page), "a mapped page was given up");
        self.marks.insert(page, loss);
        self.lost.push((page, loss));
        self.wake(page);
    }

    fn is_present(&mut self, page: u64) -> bool {
        self.pages.contains_key(&page)
    }

    fn copy(&mut self, page: u64) -> Fetched {
        self.pages.get(&page).map_or(Fetched::Zeros, |mapped| Fetched::Bytes(mapped.value.to_le_bytes().into()))
    }

    fn take(&mut self, page: u64) -> Option<Fetched> {
        let fetched = self.copy(page);
        (!self.pinned.contains(&page)).then(|| self.pages.remove(&page)).map(|_| fetched)
    }

    fn discard(&mut self, page: u64) -> bool {
        assert!(self.pages.remove(&page).is_some_and(|mapped| !mapped.is_writable), "a write could be discarded");
        true
    }

    fn inherit(&mut self, _: u64) -> bool {
        true
    }

    fn count_fault(&mut self, _: Duration, _: Resolution) {}

    fn reply(&mut self, _: u64, page: u64, reply: Reply) {
        self.replies.push((page, reply));
    }
}
