//! What `/proc` tells the pager about a process.

use std::fs::{self, File};
use std::io;
use std::ops::Range;

use weft_paging::PAGE_BYTES;
use weft_run_policy::Pages;
use weft_sys::pagemap::Pagemap;

pub struct Procfs {
    pub pid: i32,
    pub pagemap: Pagemap,
}

impl Procfs {
    /// Fails for an ordinary user if the process is not dumpable.
    pub fn open(pid: i32) -> io::Result<Self> {
        Ok(Self { pid, pagemap: Pagemap::of(File::open(format!("/proc/{pid}/pagemap"))?) })
    }

    pub fn memory(&self) -> io::Result<File> {
        File::open(format!("/proc/{}/mem", self.pid))
    }

    fn read(&self, name: &str) -> Option<String> {
        fs::read(format!("/proc/{}/{name}", self.pid)).ok().map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
    }

    pub fn name(&self) -> Option<String> {
        Some(self.read("comm")?.trim_end().to_owned())
    }

    /// Its private anonymous mappings in ascending order, in pages. `None` once its main thread has exited.
    pub fn anonymous_mappings(&self) -> Option<Vec<Range<u64>>> {
        Some(self.read("maps").filter(|text| !text.is_empty())?.lines().filter_map(anonymous_mapping).collect())
    }

    pub fn anonymous_pages(&self) -> Option<u64> {
        let text = self.read("statm")?;
        let mut pages = text.split(' ').skip(1).map(str::parse::<u64>);
        pages.next()?.ok()?.checked_sub(pages.next()?.ok()?)
    }

    /// Each copy-on-write is one of these.
    pub fn minor_faults(&self) -> Option<u64> {
        self.read("stat")?.rsplit_once(") ")?.1.split(' ').nth(7)?.parse().ok()
    }

    /// The pages of a range that a touch would not miss.
    pub fn present(&self, range: Range<u64>) -> io::Result<Vec<Pages>> {
        let mut found: Vec<Pages> = Vec::new();
        self.pagemap.resident(range.start * PAGE_BYTES, range.end * PAGE_BYTES, |start, end| {
            for pages in Pages::of(start / PAGE_BYTES..end / PAGE_BYTES) {
                match found.last_mut().filter(|last| last.block == pages.block) {
                    Some(last) => last.bits |= pages.bits,
                    None => found.push(pages),
                }
            }
        })?;
        Ok(found)
    }
}

fn anonymous_mapping(line: &str) -> Option<Range<u64>> {
    let mut fields = line.split_ascii_whitespace();
    let ((start, end), permissions, inode) = (fields.next()?.split_once('-')?, fields.next()?, fields.nth(2)?);
    let page = |address| Some(u64::from_str_radix(address, 16).ok()? / PAGE_BYTES);
    (permissions.ends_with('p') && inode == "0").then_some(page(start)?..page(end)?)
}
