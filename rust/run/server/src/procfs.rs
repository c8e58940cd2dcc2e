//! What `/proc` tells the pager about a process.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;

use rustix::process::{Pid, PidfdFlags, pidfd_open};
use weft_paging::PAGE_BYTES;
use weft_run_policy::Pages;
use weft_sys::pagemap::Pagemap;

/// How `statm` begins for a thread that has exited.
const NO_MEMORY: &str = "0 0 ";

pub struct Procfs {
    pub pid: i32,
    folder: String,
    pub pagemap: Pagemap,
}

impl Procfs {
    /// Fails for an ordinary user if the process is not dumpable.
    pub fn open(pid: Pid) -> io::Result<Self> {
        let folder = format!("/proc/{}", number_in_proc(pid)?);
        Ok(Self {
            pid: pid.as_raw_pid(),
            pagemap: Pagemap::of(File::open(format!("{}/pagemap", with_memory(&folder)))?),
            folder,
        })
    }

    pub fn memory(&self) -> io::Result<File> {
        File::open(format!("{}/mem", with_memory(&self.folder)))
    }

    fn read(&self, name: &str) -> Option<String> {
        read(&self.folder, name)
    }

    /// The same, for a file that describes the address space.
    fn read_of_memory(&self, name: &str) -> Option<String> {
        let is_useful = |text: &String| !text.is_empty() && !text.starts_with(NO_MEMORY);
        self.read(name).filter(is_useful).or_else(|| read(&with_memory(&self.folder), name).filter(is_useful))
    }

    pub fn name(&self) -> Option<String> {
        Some(self.read("comm")?.trim_end().to_owned())
    }

    /// Its private anonymous mappings in ascending order, in pages.
    pub fn anonymous_mappings(&self) -> Option<Vec<Range<u64>>> {
        Some(self.read_of_memory("maps")?.lines().filter_map(anonymous_mapping).collect())
    }

    pub fn anonymous_pages(&self) -> Option<u64> {
        let text = self.read_of_memory("statm")?;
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

fn read(folder: &str, name: &str) -> Option<String> {
    fs::read(format!("{folder}/{name}")).ok().map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
}

/// The folder of a process, or once its main thread has exited, that of the oldest other thread.
fn with_memory(folder: &str) -> String {
    let has_memory = |folder: &String| read(folder, "statm").is_some_and(|text| !text.starts_with(NO_MEMORY));
    let threads = || {
        fs::read_dir(format!("{folder}/task"))
            .ok()?
            .flatten()
            .map(|it| it.path().display().to_string())
            .find(has_memory)
    };
    Some(folder.to_owned()).filter(has_memory).or_else(threads).unwrap_or_else(|| folder.to_owned())
}

/// `/proc` may be that of an outer PID namespace, where the same number means another process.
fn number_in_proc(pid: Pid) -> io::Result<String> {
    let field = |text: &str, name| text.lines().find_map(|line| Some(line.strip_prefix(name)?.trim().to_owned()));
    if field(&fs::read_to_string("/proc/self/status")?, "NSpid:").is_none_or(|numbers| !numbers.contains('\t')) {
        return Ok(pid.as_raw_pid().to_string());
    }
    let pidfd = pidfd_open(pid, PidfdFlags::empty())?;
    field(&fs::read_to_string(format!("/proc/self/fdinfo/{}", pidfd.as_raw_fd()))?, "Pid:")
        .ok_or(io::ErrorKind::NotFound.into())
}

fn anonymous_mapping(line: &str) -> Option<Range<u64>> {
    let mut fields = line.split_ascii_whitespace();
    let ((start, end), permissions, inode) = (fields.next()?.split_once('-')?, fields.next()?, fields.nth(2)?);
    let page = |address| Some(u64::from_str_radix(address, 16).ok()? / PAGE_BYTES);
    (permissions.ends_with('p') && inode == "0").then_some(page(start)?..page(end)?)
}
