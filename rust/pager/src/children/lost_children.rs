//! Makes the missing pages of a forked child raise SIGBUS, because the process that served them is gone.
//!
//! They read as zeros once the last descriptor of the child's userfaultfd is closed. So each holder marks them before it closes
//! its own: the parent if it cannot serve the child, `weft run`, and a thread of the child itself.
//!
//! Without `UFFDIO_POISON`, only the child can mark them ([`super::parent_link`]). The others wait for that, and kill a child that
//! has no thread for it.

use std::os::fd::OwnedFd;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use weft_paging::PAGE_BYTES;
use weft_sys::clock;
use weft_sys::uffd::{Features, Halt, Message, Uffd, Why};

/// The pause while a thread of the child that has changed its address space has not resumed yet.
const CHANGE_PAUSE: Duration = Duration::from_micros(200);
/// How long a child may take to mark its pages, and how often that is checked.
const MARKING_PATIENCE: Duration = Duration::from_secs(10);
const MARKING_PAUSE: Duration = Duration::from_millis(2);

/// What the holder of a child's userfaultfd must know of it.
#[derive(Clone, Copy, Debug)]
pub struct HeldChild {
    /// Where its pages may be missing.
    pub address: u64,
    /// The length of that range.
    pub size_bytes: u64,
    /// A page that is registered until the child has marked its missing ones.
    pub greeting_address: u64,
    /// Its id, if that is known.
    pub process: Option<i32>,
}

/// Marks the missing pages of a child, also in the children that it forks meanwhile. The arguments are what
/// [`ChildWatch::began`](crate::ChildWatch::began) was given. Returns whether the child still existed.
pub fn end_child(descriptor: OwnedFd, child: HeldChild) -> bool {
    let (uffd, can_poison) = (Uffd::held(descriptor), Uffd::supported().is_ok_and(|all| all.has(Features::POISON)));
    let existed = child.end(&uffd, can_poison);
    if !can_poison && uffd.check_registered(child.greeting_address).is_ok() {
        // It could not be killed, or is not dead yet. While this is open, its faults wait instead of reading zeros.
        std::mem::forget(uffd);
    }
    existed
}

impl HeldChild {
    /// As [`end_child`]. Its connection to the pager must be closed.
    pub(super) fn end(self, uffd: &Uffd, can_poison: bool) -> bool {
        if can_poison {
            return LostChild::new(uffd, self.address, self.size_bytes).end();
        }
        let began = clock::now();
        while clock::since(began) < MARKING_PATIENCE {
            match uffd.check_registered(self.greeting_address) {
                Err(Why::Exited) => return clock::since(began) > MARKING_PAUSE,
                Err(Why::Unregistered) => return true,
                _ => std::thread::sleep(MARKING_PAUSE),
            }
        }
        // Its memory exists, so the id is still its own.
        self.process.and_then(Pid::from_raw).into_iter().for_each(|process| _ = kill_process(process, Signal::KILL));
        true
    }
}

/// A child that nobody serves any more.
pub(super) struct LostChild<'a> {
    uffd: &'a Uffd,
    /// Where its pages may be missing, as address and length.
    ranges: Vec<(u64, u64)>,
    forked: Vec<Uffd>,
}

impl<'a> LostChild<'a> {
    pub fn new(uffd: &'a Uffd, address: u64, len: u64) -> Self {
        Self { uffd, ranges: vec![(address, len)], forked: Vec::new() }
    }

    /// Whether the page at `address` is present. It is afterwards.
    pub fn has_page(&mut self, address: u64) -> bool {
        loop {
            match self.uffd.zero(address, PAGE_BYTES as usize) {
                Err(Halt { why: Why::Changing, .. }) => self.follow_change(),
                result => return matches!(result, Err(Halt { why: Why::Present, .. })),
            }
        }
    }

    /// As [`end_child`].
    pub fn end(mut self) -> bool {
        let (mut index, mut exists) = (0, true);
        while exists && let Some(&(address, len)) = self.ranges.get(index) {
            exists = self.poison(address, len);
            index += 1;
        }
        for uffd in &self.forked {
            LostChild { uffd, ranges: self.ranges.clone(), forked: Vec::new() }.end();
        }
        exists
    }

    /// Returns `false` if the child is gone. There is no deadline, because every call but those that wait for the child itself
    /// makes progress, and a page that is left out would read as zeros.
    fn poison(&mut self, address: u64, len: u64) -> bool {
        let (mut done, mut step) = (0, len);
        while done < len {
            step = step.min(len - done);
            let Err(halt) = self.uffd.poison(address + done, step as usize) else {
                (done, step) = (done + step, step * 2);
                continue;
            };
            done += halt.done as u64;
            match halt.why {
                Why::Exited => return false,
                Why::Changing => self.follow_change(),
                // One call covers one mapping of the kernel, and `mprotect` and `madvise` split mappings.
                Why::Unregistered | Why::Failed(_) if step > PAGE_BYTES => {
                    step = (step / 2).next_multiple_of(PAGE_BYTES)
                }
                _ => done += PAGE_BYTES,
            }
        }
        true
    }

    /// Reads the events that nobody else will. Threads that wait for a page are woken when it is marked.
    fn follow_change(&mut self) {
        while let Ok(Some(message)) = self.uffd.next() {
            match message {
                Message::Fork { descriptor } => self.forked.push(Uffd::of_child(descriptor, self.uffd)),
                Message::Remap { to, len, .. } => self.ranges.push((to, len)),
                Message::Fault { .. } | Message::Remove { .. } | Message::Unmap { .. } => {}
            }
        }
        std::thread::sleep(CHANGE_PAUSE);
    }
}
