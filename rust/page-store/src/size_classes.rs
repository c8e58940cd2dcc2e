//! The memory of compressed pages: one dense array for each size.
//!
//! When a page is removed, the last one of its array takes its slot. So there are no holes, in whichever order pages come
//! and go, and the memory of a tier that shrinks goes back to the kernel. An array lies in *frames* of 4 KiB, which need not
//! be neighbours.

use std::io;

use weft_page_io::codec::COMPRESSED_BYTES_MAX;
use weft_sys::memory::{Mapping, PAGE_BYTES as PAGE, Span};

/// Slots are multiples of this. Half of it is lost for each page, and half a frame for each class.
const STEP_BYTES: usize = 32;
/// A slot begins with the number of its page.
const HEADER_BYTES: usize = size_of::<u64>();
const SLOT_BYTES_MAX: usize = (HEADER_BYTES + COMPRESSED_BYTES_MAX).next_multiple_of(STEP_BYTES);
/// Frames in one mapping: 16 MiB of address space, which takes memory only where it is used.
const ARENA_FRAMES: usize = 4096;
/// Unused frames that stay, because the next pages need them at once: this part of the used ones, within these limits. As many
/// are allocated with one system call, which costs less than their page faults.
const SPARE_PART: usize = 128;
const SPARE_FRAMES_MIN: usize = 16;
const SPARE_FRAMES_MAX: usize = 512;

/// Compressed pages, each found by its length and its slot.
pub struct SizeClasses {
    classes: Vec<Class>,
    frames: Frames,
}

#[derive(Default)]
struct Class {
    frames: Vec<u32>,
    slots: u32,
}

impl Default for SizeClasses {
    fn default() -> Self {
        let classes = (0..=SLOT_BYTES_MAX / STEP_BYTES).map(|_| Class::default()).collect();
        Self { classes, frames: Frames::default() }
    }
}

impl SizeClasses {
    /// Stores a page, and returns its slot.
    ///
    /// # Errors
    /// No more memory can be mapped.
    pub fn push(&mut self, page: u64, compressed: &[u8]) -> io::Result<u32> {
        let size = slot_bytes(compressed.len());
        let class = &mut self.classes[size / STEP_BYTES];
        let slot = class.slots;
        let slots = slot.checked_add(1).ok_or(io::ErrorKind::OutOfMemory)?;
        if slots as usize * size > class.frames.len() * PAGE {
            class.frames.push(self.frames.take()?);
        }
        class.slots = slots;
        self.write(size, slot, 0, &page.to_ne_bytes());
        self.write(size, slot, HEADER_BYTES, compressed);
        Ok(slot)
    }

    /// Copies the compressed page in a slot, which is as long as `into`.
    pub fn copy(&self, slot: u32, into: &mut [u8]) {
        self.read(slot_bytes(into.len()), slot, HEADER_BYTES, into);
    }

    /// Removes the compressed page of `len` bytes in a slot. Returns the page that has this slot from now on, if any has.
    pub fn remove(&mut self, len: usize, slot: u32) -> Option<u64> {
        let size = slot_bytes(len);
        let last = self.classes[size / STEP_BYTES].slots - 1;
        let moved = (slot != last).then(|| {
            let bytes = &mut [0; SLOT_BYTES_MAX][..size];
            self.read(size, last, 0, bytes);
            self.write(size, slot, 0, bytes);
            u64::from_ne_bytes(*bytes.first_chunk().expect("a slot has a header"))
        });
        let class = &mut self.classes[size / STEP_BYTES];
        class.slots = last;
        if (last as usize * size).div_ceil(PAGE) < class.frames.len() {
            self.frames.unused.extend(class.frames.pop());
        }
        moved
    }

    /// The frames that hold compressed pages.
    pub fn used_frames(&self) -> u64 {
        self.resident_frames() - self.frames.unused.len() as u64
    }

    /// The frames that take memory, used or not.
    pub fn resident_frames(&self) -> u64 {
        u64::from(self.frames.count) - self.frames.released.len() as u64
    }

    /// Gives the memory of unused frames back to the kernel.
    pub fn trim(&mut self) {
        self.frames.trim();
    }

    fn write(&self, size: usize, slot: u32, skipped: usize, bytes: &[u8]) {
        self.parts(size, slot, skipped, bytes.len()).for_each(|(at, span)| span.copy_from(&bytes[at..][..span.len()]));
    }

    fn read(&self, size: usize, slot: u32, skipped: usize, into: &mut [u8]) {
        self.parts(size, slot, skipped, into.len()).for_each(|(at, span)| span.copy_to(&mut into[at..][..span.len()]));
    }

    /// The memory of `len` bytes of a slot, in one or two frames, each part with its offset in these bytes.
    fn parts(&self, size: usize, slot: u32, skipped: usize, len: usize) -> impl Iterator<Item = (usize, Span)> {
        let (frames, start) = (&self.classes[size / STEP_BYTES].frames, slot as usize * size + skipped);
        let first = len.min(PAGE - start % PAGE);
        [(0, first), (first, len - first)].into_iter().filter(|(_, len)| *len > 0).map(move |(at, len)| {
            let frame = self.frames.span(frames[(start + at) / PAGE], 1);
            (at, frame.part((start + at) % PAGE, len).expect("within its frame"))
        })
    }
}

fn slot_bytes(len: usize) -> usize {
    (HEADER_BYTES + len).next_multiple_of(STEP_BYTES)
}

/// Pages of memory, by number.
#[derive(Default)]
struct Frames {
    arenas: Vec<Mapping>,
    /// How many were ever used.
    count: u32,
    /// Free ones that take memory, and free ones that take none.
    unused: Vec<u32>,
    released: Vec<u32>,
}

impl Frames {
    fn take(&mut self) -> io::Result<u32> {
        if self.unused.is_empty() {
            for _ in 0..self.spare() {
                let frame = self.take_unbacked()?;
                self.unused.push(frame);
            }
            self.unused.sort_unstable();
            // If this fails, the faults come.
            runs_of(&self.unused).for_each(|run| drop(self.span(run[0], run.len()).unshare()));
        }
        Ok(self.unused.pop().expect("filled above"))
    }

    fn spare(&self) -> usize {
        ((self.count as usize - self.released.len()) / SPARE_PART).clamp(SPARE_FRAMES_MIN, SPARE_FRAMES_MAX)
    }

    fn take_unbacked(&mut self) -> io::Result<u32> {
        if let Some(frame) = self.released.pop() {
            return Ok(frame);
        }
        let count = self.count.checked_add(1).ok_or(io::ErrorKind::OutOfMemory)?;
        if self.count as usize == self.arenas.len() * ARENA_FRAMES {
            let arena = Mapping::missing(ARENA_FRAMES * PAGE, true)?;
            // A child would share every frame, and each write here would copy one.
            arena.keep_from_children()?;
            arena.span().keep_small()?;
            self.arenas.push(arena);
        }
        Ok(std::mem::replace(&mut self.count, count))
    }

    fn span(&self, first: u32, count: usize) -> Span {
        let arena = &self.arenas[first as usize / ARENA_FRAMES];
        arena.span().part(first as usize % ARENA_FRAMES * PAGE, count * PAGE).expect("within its arena")
    }

    fn trim(&mut self) {
        if self.unused.len() <= 2 * self.spare() {
            return;
        }
        self.unused.sort_unstable();
        let surplus = self.unused.split_off(self.spare());
        for run in runs_of(&surplus) {
            let is_released = self.span(run[0], run.len()).unlock_and_discard().is_ok();
            if is_released { &mut self.released } else { &mut self.unused }.extend(run);
        }
    }
}

/// The runs of ascending frames that are neighbours in one arena.
fn runs_of(frames: &[u32]) -> impl Iterator<Item = &[u32]> {
    frames.chunk_by(|one, next| one + 1 == *next && !(*next as usize).is_multiple_of(ARENA_FRAMES))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn content(page: u64, len: usize) -> Vec<u8> {
        (0..len).map(|index| (index as u64 * 31 + page) as u8).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn pages_keep_their_content_and_leave_no_holes(
            steps in prop::collection::vec((0u64..60, prop::sample::select(vec![1, 24, 25, 1000, 1001, COMPRESSED_BYTES_MAX])), 0..300),
        ) {
            let mut classes = SizeClasses::default();
            let mut stored: BTreeMap<u64, (usize, u32)> = BTreeMap::new();
            for (page, len) in steps {
                if let Some((len, slot)) = stored.remove(&page) {
                    if let Some(moved) = classes.remove(len, slot) {
                        stored.get_mut(&moved).expect("it is stored").1 = slot;
                    }
                    classes.trim();
                } else {
                    stored.insert(page, (len, classes.push(page, &content(page, len)).expect("memory")));
                }
            }
            for (page, (len, slot)) in &stored {
                let mut bytes = vec![0; *len];
                classes.copy(*slot, &mut bytes);
                prop_assert_eq!(bytes, content(*page, *len));
            }
            let bytes: usize = stored.values().map(|(len, _)| slot_bytes(*len)).sum();
            prop_assert!(classes.used_frames() as usize <= bytes / PAGE + 4, "a frame at most is lost for each class");
        }
    }
}
