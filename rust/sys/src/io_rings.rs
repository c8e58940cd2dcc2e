//! Finds the io_uring instances of this process, and the buffers that are registered with them.
//!
//! Direct I/O and drivers mark a page as dirty when they unpin it. io_uring does not, so its writes leave no trace.

use std::ffi::CString;
use std::fs::File;
use std::io::Read;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::time::Instant;

use rustix::fs::{Dir, Mode, OFlags, open, openat, readlinkat};

use crate::clock;

/// Searching takes at most this part of the time. It needs a system call for each descriptor, and a server may have a million.
const SEARCH_PART: u32 = 8;

/// The rings that the main thread has open.
#[derive(Debug)]
pub struct IoRings {
    /// `/proc/self`, which stays open after `chroot`.
    process: Option<OwnedFd>,
    /// The numbers of their descriptors.
    rings: Vec<CString>,
    has_seen_one: bool,
    next_search: Instant,
}

impl IoRings {
    /// Begins to watch this process.
    pub fn open() -> Self {
        let process = open("/proc/self", OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).ok();
        Self { process, rings: Vec::new(), has_seen_one: false, next_search: clock::now() }
    }

    /// Whether this process has a ring, or has had one.
    pub fn are_in_use(&mut self) -> bool {
        let began = clock::now();
        if !self.has_seen_one && began >= self.next_search {
            self.search();
            self.next_search = began + clock::since(began) * SEARCH_PART;
        }
        self.has_seen_one
    }

    /// The addresses of all registered buffers; `None` if a ring is busy, and does not tell.
    pub fn buffers(&mut self) -> Option<Vec<Range<u64>>> {
        self.search();
        let mut buffers = Vec::new();
        for ring in &self.rings {
            let (path, mut text) = (format!("fdinfo/{}", ring.to_string_lossy()), String::new());
            let file = openat(self.process.as_ref()?, path, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty());
            File::from(file.ok()?).read_to_string(&mut text).ok()?;
            buffers.extend(parse(&text)?);
        }
        Some(buffers)
    }

    fn search(&mut self) {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let Some(Ok(folder)) = self.process.as_ref().map(|process| openat(process, "fd", flags, Mode::empty())) else {
            return;
        };
        let is_ring = |name: &CString| {
            readlinkat(&folder, name, Vec::new()).is_ok_and(|target| target.as_bytes() == b"anon_inode:[io_uring]")
        };
        let entries = Dir::read_from(&folder).into_iter().flatten().flatten();
        self.rings = entries.map(|entry| entry.file_name().to_owned()).filter(is_ring).collect();
        self.has_seen_one |= !self.rings.is_empty();
    }
}

/// Reads `UserBufs: COUNT` and the lines `INDEX: 0xADDRESS/LENGTH` after it, which are absent while the ring is locked.
fn parse(info: &str) -> Option<Vec<Range<u64>>> {
    let mut lines = info.lines();
    let count: usize = lines.find_map(|line| line.strip_prefix("UserBufs:"))?.trim().parse().ok()?;
    let buffer = |line: &str| match line.split_once(": ").filter(|(index, _)| index.trim().parse::<u32>().is_ok())?.1 {
        "<none>" => Some(0..0),
        range => {
            let (address, len) = range.strip_prefix("0x")?.split_once('/')?;
            let address = u64::from_str_radix(address, 16).ok()?;
            Some(address..address.saturating_add(len.parse().ok()?))
        }
    };
    (0..count).map(|_| buffer(lines.next()?)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_are_listed_unless_the_ring_is_busy() {
        let listed = "UserFiles:\t0\nUserBufs:\t2\n    0: 0x7000/4096\n    1: <none>\nPollList:\n";
        assert_eq!(parse(listed), Some(vec![0x7000..0x8000, 0..0]));
        assert_eq!(parse("UserBufs:\t0\nPollList:\n"), Some(Vec::new()));
        assert_eq!((parse("UserBufs:\t1\nPollList:\n"), parse("pos:\t0\n")), (None, None));
    }
}
