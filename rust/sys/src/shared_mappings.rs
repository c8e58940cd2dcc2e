//! Replaces `MAP_SHARED | MAP_ANONYMOUS` memory, which Python's `mmap` makes by default, by private memory with the same content.

use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;

use rustix::mm::{MremapFlags, mremap_fixed};

use crate::mapping_kind::MappingKind;
use crate::memory::{Mapping, PAGE_BYTES, Span};
use crate::pins;
use crate::watched::bounds;

/// How `/proc/self/maps` names such memory.
const ANONYMOUS: [&str; 2] = ["/dev/zero", "[anon_shmem"];

/// What could write to shared memory, and would no longer reach the program if that became private.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OtherWriter {
    /// Whoever can open its file or segment.
    File,
    /// The process with this id, through another mapping.
    Process(u32),
    /// A device, through a pin.
    Pin,
}

/// One line of a process's `maps`.
struct Line<'a> {
    start: usize,
    end: usize,
    rights: &'a str,
    /// Its device and inode.
    file: [&'a str; 2],
    offset: usize,
    name: &'a str,
}

impl<'a> Line<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let (start, end) = bounds(line)?;
        let mut fields = line.split_ascii_whitespace().skip(1);
        let rights = fields.next()?;
        let offset = usize::from_str_radix(fields.next()?, 16).ok()?;
        let file = [fields.next()?, fields.next()?];
        Some(Self { start, end, rights, file, offset, name: fields.next().unwrap_or_default() })
    }

    /// The part of it that `span` covers, if that is shared.
    fn shared_within(self, span: Span) -> Option<Self> {
        let start = self.start.max(span.base() as usize);
        let end = self.end.min((span.base() as usize).saturating_add(span.len()));
        let offset = self.offset + (start - self.start);
        (start < end && self.rights.ends_with('s')).then_some(Self { start, end, offset, ..self })
    }

    fn shows_pages_of(&self, other: &Self) -> bool {
        self.file == other.file
            && self.offset < other.offset + (other.end - other.start)
            && other.offset < self.offset + (self.end - self.start)
    }
}

impl Span {
    /// What else could write to the shared parts of these whole pages.
    ///
    /// # Errors
    /// `/proc` cannot be read.
    pub fn other_writer(self) -> io::Result<Option<OtherWriter>> {
        let own_maps = maps_of("self")?;
        let parts = self.shared_parts(&own_maps);
        if parts.iter().any(|part| part.rights != "rw-s" || !ANONYMOUS.iter().any(|name| part.name.starts_with(name))) {
            return Ok(Some(OtherWriter::File));
        }
        // The number that this mount of /proc uses.
        let own = fs::read_link("/proc/self")?;
        for entry in fs::read_dir("/proc")?.flatten() {
            let name = entry.file_name();
            let Some(process) = name.to_str().and_then(|name| name.parse::<u32>().ok()) else { continue };
            // Anonymous memory is passed on only by `fork`, so the processes that cannot be read have changed their user.
            let Ok(maps) = maps_of(&process.to_string()) else { continue };
            let is_own = name.as_bytes() == own.as_os_str().as_bytes();
            let is_alias = |line: &Line<'_>, part: &Line<'_>| {
                line.shows_pages_of(part) && !(is_own && (line.start..line.end).contains(&part.start))
            };
            if maps.lines().filter_map(Line::parse).any(|line| parts.iter().any(|part| is_alias(&line, part))) {
                return Ok(Some(OtherWriter::Process(process)));
            }
        }
        let mut has_pages = false;
        if pins::any_long_lived() {
            self.each_page_in_memory(|_| has_pages = true)?;
        }
        Ok(has_pages.then_some(OtherWriter::Pin))
    }

    /// Makes the shared parts of these whole pages private. They must have no [other writer](Self::other_writer), and no thread
    /// may write to them meanwhile.
    ///
    /// # Errors
    /// The kernel's. The content is unchanged then.
    pub fn make_private(self) -> io::Result<()> {
        for line in self.shared_parts(&maps_of("self")?) {
            let part = self.part(line.start - self.base() as usize, line.end - line.start).expect("within the span");
            let copy = part.private_copy()?;
            // SAFETY: the kernel replaces the pages in one step, by ones with the same content. The copy is not used afterwards.
            unsafe {
                mremap_fixed(copy.base().cast(), copy.len(), copy.len(), MremapFlags::MAYMOVE, part.base().cast())?
            };
            copy.into_span();
        }
        Ok(())
    }

    fn shared_parts(self, maps: &str) -> Vec<Line<'_>> {
        maps.lines().filter_map(|line| Line::parse(line)?.shared_within(self)).collect()
    }

    /// A copy of shared memory, in which the pages of zeros are missing.
    fn private_copy(self) -> io::Result<Mapping> {
        let copy = Mapping::missing(self.len(), true)?;
        copy.span().keep_small()?;
        let copy_page = |index: usize| {
            let [from, to] =
                [self, copy.span()].map(|span| span.part(index * PAGE_BYTES, PAGE_BYTES).expect("a page of it"));
            // SAFETY: no thread writes to it.
            if unsafe { from.bytes() } == [0; PAGE_BYTES] {
                // Reading a hole has allocated it.
                let _ = from.advise(libc::MADV_REMOVE);
            } else {
                from.copy_span_to(to);
            }
        };
        let was_swapped = MappingKind::of(self)?.has_swapped;
        self.each_page_in_memory(copy_page)?;
        // Nothing tells a page of shared memory that is swapped out from a hole.
        if was_swapped || MappingKind::of(self)?.has_swapped {
            (0..self.len() / PAGE_BYTES).for_each(copy_page);
        }
        Ok(copy)
    }
}

fn maps_of(process: &str) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&fs::read(format!("/proc/{process}/maps"))?).into_owned())
}
