//! Copies between a pinned buffer and the memory of a transfer, which may be of several GPUs and of the host.

use std::ffi::{c_int, c_uint, c_void};
use std::sync::Arc;
use std::time::Duration;

use smallvec::SmallVec;
use weft_sys::memory::Span;
use weft_unpack::Fragment;

use crate::device::{Device, Event, Kernel};
use crate::driver::{CudaError, Driver};
use crate::memory::device_of;
use crate::pinned_memory_pool::{FRAGMENTS_MAX, STAGED_BYTES, Staged};

/// How long a copy of a few MiB may take. A GPU that needs longer takes part in no transfers until it has ended the
/// copy.
const COPY_MAX: Duration = Duration::from_secs(5);
/// From this many parts on, one launch of the kernel is cheaper than a copy for each: both cost the driver a few
/// microseconds. The number is an estimate; no GPU was measured.
const KERNEL_PARTS_MIN: usize = 4;
/// Larger parts go to the copy engines, which leave the GPU's processors to computations.
const KERNEL_PART_BYTES_MAX: usize = 64 << 10;
/// How much of a part one warp moves, and the threads of a block: see `unpack.cu`.
const TILE_BYTES: usize = 4096;
const THREADS: c_uint = 256;
const WARPS: usize = 8;
/// Most blocks of a launch: four on each of 32 multiprocessors, so that computations keep the others.
const GRID_MAX: usize = 128;
/// The kernel reads units of this size, also at both ends of a part.
const UNIT: usize = 16;

/// A copy in progress. Its buffer stays taken until it is done.
pub struct Copying {
    staged: Option<Arc<Staged>>,
    events: SmallVec<Event, 1>,
    has_counter: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Way {
    /// Into the memory of the transfer.
    In,
    /// From the transfer's memory into the buffer.
    Out,
}

/// A part of the transfer's memory, and its offset in the buffer.
type Part = (usize, Span);

impl Staged {
    /// Begins to copy the buffer's content to `targets`, one after the other.
    ///
    /// # Errors
    /// The driver refused; nothing runs any more.
    pub fn scatter(self: &Arc<Self>, targets: &[Span]) -> Result<Copying, CudaError> {
        self.copy(targets, Way::In)
    }

    /// Begins to copy `sources` into the buffer, one after the other.
    ///
    /// # Errors
    /// As [`Staged::scatter`].
    pub fn gather(self: &Arc<Self>, sources: &[Span]) -> Result<Copying, CudaError> {
        self.copy(sources, Way::Out)
    }

    fn copy(self: &Arc<Self>, spans: &[Span], way: Way) -> Result<Copying, CudaError> {
        let mut copying = Copying { staged: Some(Arc::clone(self)), events: SmallVec::new(), has_counter: false };
        let mut groups: SmallVec<(&'static Device, Vec<Part>), 1> = SmallVec::new();
        let mut at = 0;
        for span in spans {
            let staged = self.space().part(at, span.len()).expect("a request fits one buffer");
            match device_of(*span) {
                Some(device) => match groups.iter_mut().find(|(known, _)| known.ordinal == device.ordinal) {
                    Some((_, parts)) => parts.push((at, *span)),
                    None => groups.push((device, vec![(at, *span)])),
                },
                None if way == Way::In => staged.copy_span_to(*span),
                None => span.copy_span_to(staged),
            }
            at += span.len();
        }
        for (device, parts) in groups {
            let stream = if way == Way::In { device.stream_in } else { device.stream_out };
            let kernel = device.kernel().filter(|_| !copying.has_counter && suits_kernel(&parts, way));
            let submitted = device.within(|driver| match kernel {
                Some(kernel) => {
                    copying.has_counter = true;
                    self.launch_parts(driver, kernel, stream, &parts, way)
                }
                None => parts.iter().try_for_each(|part| self.copy_part(driver, stream, *part, way)),
            });
            copying.follow(device, stream, submitted)?;
        }
        Ok(copying)
    }

    fn copy_part(&self, driver: &Driver, stream: *mut c_void, (at, span): Part, way: Way) -> Result<(), CudaError> {
        let staged = self.space().part(at, span.len()).expect("checked by the caller").base();
        // SAFETY: `staged` lies in this pinned buffer and the span in the GPU's memory; both stay until the copy is
        // done.
        let status = unsafe {
            match way {
                Way::In => (driver.copy_in)(span.base() as u64, staged.cast(), span.len(), stream),
                Way::Out => (driver.copy_out)(staged.cast(), span.base() as u64, span.len(), stream),
            }
        };
        driver.check(status, "copying between host and GPU")
    }

    /// Moves all parts by one launch of the kernel, which reads from a source and writes to a target: of these, one is
    /// the pinned buffer, and the other the range of addresses that covers the parts.
    fn launch_parts(
        &self,
        driver: &Driver,
        kernel: Kernel,
        stream: *mut c_void,
        parts: &[Part],
        way: Way,
    ) -> Result<(), CudaError> {
        let (base, size) = cover(parts);
        let fragment = |(at, span): &Part| {
            let offset = span.base() as usize - base;
            let (source, target) = if way == Way::In { (*at, offset) } else { (offset, *at) };
            Fragment {
                source: u32::try_from(source).expect("checked by suits_kernel"),
                length: u32::try_from(span.len()).expect("a small part"),
                target: target as u64,
            }
        };
        let fragments: Vec<Fragment> = parts.iter().map(fragment).collect();
        let (inside, outside) = ((self.space().base() as u64, STAGED_BYTES as u64), (base as u64, size as u64));
        let (source, target) = if way == Way::In { (inside, outside) } else { (outside, inside) };
        self.launch(driver, kernel, stream, &fragments, source, target)
    }

    /// Gathers fragments from one range of a GPU's memory into another, and waits. Only this buffer's list is used.
    pub(crate) fn unpack(
        self: Arc<Self>,
        device: &'static Device,
        fragments: &[Fragment],
        bounce: Span,
        target: Span,
    ) -> Result<(), CudaError> {
        let kernel = device.kernel().expect("the caller has loaded it");
        let [bounce, target] = [bounce, target].map(|span| (span.base() as u64, span.len() as u64));
        let submitted =
            device.within(|driver| self.launch(driver, kernel, device.stream_in, fragments, bounce, target));
        let mut copying = Copying { staged: Some(self), events: SmallVec::new(), has_counter: true };
        copying.follow(device, device.stream_in, submitted)?;
        copying.wait()
    }

    /// Launches the kernel. The source and the target are each an address and a size.
    fn launch(
        &self,
        driver: &Driver,
        Kernel(function): Kernel,
        stream: *mut c_void,
        parts: &[Fragment],
        (mut source, mut source_bytes): (u64, u64),
        (mut target, mut target_bytes): (u64, u64),
    ) -> Result<(), CudaError> {
        let list: Vec<u8> = [0u8; UNIT].into_iter().chain(parts.iter().flat_map(Fragment::encode)).collect();
        self.list().copy_from(&list);
        let longest = parts.iter().map(|part| part.length as usize).max().unwrap_or(0);
        let tiles = longest.div_ceil(TILE_BYTES).max(1);
        let blocks = (parts.len() * tiles).div_ceil(WARPS).min(GRID_MAX);
        let counter = self.list().base() as u64;
        let mut fragments = counter + UNIT as u64;
        let mut count = u32::try_from(parts.len()).expect("at most FRAGMENTS_MAX");
        let mut tiles = u32::try_from(tiles).expect("a small part has few");
        let mut refused = counter;
        let mut arguments: [*mut c_void; 8] = [
            (&raw mut fragments).cast(),
            (&raw mut count).cast(),
            (&raw mut tiles).cast(),
            (&raw mut source).cast(),
            (&raw mut source_bytes).cast(),
            (&raw mut target).cast(),
            (&raw mut target_bytes).cast(),
            (&raw mut refused).cast(),
        ];
        let blocks = c_uint::try_from(blocks).expect("at most GRID_MAX");
        let none: *mut *mut c_void = std::ptr::null_mut();
        // SAFETY: the arguments are those of `weft_unpack`, in order, and live for the call, which copies them.
        let status =
            unsafe { (driver.launch)(function, blocks, 1, 1, THREADS, 1, 1, 0, stream, arguments.as_mut_ptr(), none) };
        driver.check(status, "launching the unpack kernel")
    }
}

/// Copies between two lists of the same total size, each of host memory, GPU memory or both, and waits.
///
/// # Errors
/// The copy failed, or the GPU hangs.
pub fn copy(sources: &[Span], targets: &[Span]) -> Result<(), CudaError> {
    let device = sources.iter().chain(targets).find_map(|span| device_of(*span)).map_or_else(Device::any, Ok)?;
    if sources.iter().all(|span| device_of(*span).is_some()) {
        copy_between(device, sources, targets, false)
    } else {
        copy_between(device, targets, sources, true)
    }
}

/// Copies between GPU memory and memory of this process, and waits. GPUs copy to each other directly. Copies from and
/// to host memory pass through a pinned buffer.
pub fn copy_between(device: &'static Device, remote: &[Span], local: &[Span], is_write: bool) -> Result<(), CudaError> {
    let (sources, targets) = if is_write { (local, remote) } else { (remote, local) };
    if local.iter().all(|span| device_of(*span).is_some()) {
        let submitted = device.within(|driver| {
            paired(sources, targets).into_iter().try_for_each(|(from, to)| {
                // SAFETY: both ranges are GPU memory that stays until the copy is awaited below.
                let status = unsafe { (driver.copy)(to.base() as u64, from.base() as u64, to.len(), device.stream_in) };
                driver.check(status, "copying between GPUs")
            })
        });
        device.record(device.stream_in)?.wait(COPY_MAX)?;
        return submitted;
    }
    let buffer = Staged::take()?;
    let (mut from, mut to) = (Vec::new(), Vec::new());
    let mut filled = 0;
    for (source, target) in paired(sources, targets) {
        if filled + source.len() > STAGED_BYTES || from.len() == FRAGMENTS_MAX {
            pass_through(&buffer, &mut from, &mut to)?;
            filled = 0;
        }
        from.push(source);
        to.push(target);
        filled += source.len();
    }
    pass_through(&buffer, &mut from, &mut to)
}

fn pass_through(buffer: &Arc<Staged>, from: &mut Vec<Span>, to: &mut Vec<Span>) -> Result<(), CudaError> {
    buffer.gather(from)?.wait()?;
    buffer.scatter(to)?.wait()?;
    from.clear();
    to.clear();
    Ok(())
}

/// Cuts two lists of the same total size into pairs of parts of the same length, none larger than a pinned buffer.
fn paired(one: &[Span], other: &[Span]) -> Vec<(Span, Span)> {
    let (mut pairs, mut others) = (Vec::new(), other.iter().copied());
    let mut rest = others.next();
    for span in one {
        let mut at = 0;
        while at < span.len()
            && let Some(second) = rest
        {
            let length = (span.len() - at).min(second.len()).min(STAGED_BYTES);
            let first = span.part(at, length).expect("inside the span");
            pairs.push((first, second.part(0, length).expect("at most its length")));
            at += length;
            rest = second.part(length, second.len() - length).filter(|left| !left.is_empty()).or_else(|| others.next());
        }
    }
    pairs
}

/// The aligned range of addresses that covers all parts. A GPU's allocations begin and end at multiples of 256 bytes,
/// so the units at both ends exist.
fn cover(parts: &[Part]) -> (usize, usize) {
    let first = parts.iter().map(|(_, span)| span.base() as usize).min().unwrap_or(0);
    let end = parts.iter().map(|(_, span)| span.base() as usize + span.len()).max().unwrap_or(0);
    let base = first - first % UNIT;
    (base, (end - base).next_multiple_of(UNIT))
}

fn suits_kernel(parts: &[Part], way: Way) -> bool {
    let bytes: usize = parts.iter().map(|(_, span)| span.len()).sum();
    // The kernel's list has 32 bits for the offset of a source.
    let is_near = way == Way::In || u32::try_from(cover(parts).1).is_ok();
    (KERNEL_PARTS_MIN..=FRAGMENTS_MAX).contains(&parts.len()) && bytes <= parts.len() * KERNEL_PART_BYTES_MAX && is_near
}

impl Copying {
    /// Adds the work that was just `submitted` to a stream.
    fn follow(
        &mut self,
        device: &'static Device,
        stream: *mut c_void,
        submitted: Result<(), CudaError>,
    ) -> Result<(), CudaError> {
        // Copies that were submitted before a failure must end before the memory is used again.
        match device.record(stream) {
            Ok(event) => self.events.push(event),
            Err(error) => {
                std::mem::forget(self.staged.take());
                return Err(error);
            }
        }
        if submitted.is_err() {
            self.wait()?;
        }
        submitted
    }

    /// Whether all bytes have arrived.
    ///
    /// # Errors
    /// The copy failed.
    pub fn is_done(&mut self) -> Result<bool, CudaError> {
        while let Some(event) = self.events.last() {
            if !event.is_done()? {
                return Ok(false);
            }
            self.events.pop();
        }
        self.check_counter().map(|()| true)
    }

    /// Waits until all bytes have arrived.
    ///
    /// # Errors
    /// The copy failed, or the GPU hangs.
    pub fn wait(&mut self) -> Result<(), CudaError> {
        while let Some(event) = self.events.pop() {
            if let Err(error) = event.wait(COPY_MAX) {
                // The GPU may still use the buffer, so it is never reused.
                std::mem::forget(self.staged.take());
                return Err(error);
            }
        }
        self.check_counter()
    }

    fn check_counter(&self) -> Result<(), CudaError> {
        let Some(staged) = self.staged.as_ref().filter(|_| self.has_counter) else { return Ok(()) };
        let mut refused = [0u8; size_of::<c_int>()];
        staged.list().copy_to(&mut refused);
        match u32::from_le_bytes(refused) {
            0 => Ok(()),
            count => Err(CudaError(format!("the unpack kernel rejected {count} out-of-bounds parts"))),
        }
    }
}

impl Drop for Copying {
    fn drop(&mut self) {
        // The buffer may be reused only after the copy.
        let _ = self.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn span(base: usize, len: usize) -> Span {
        // SAFETY: these tests compute with addresses and never access them.
        unsafe { Span::from_raw(base as *mut u8, len) }
    }

    fn addresses(spans: &[(Span, Span)]) -> Vec<(usize, usize, usize)> {
        spans.iter().map(|(one, other)| (one.base() as usize, other.base() as usize, one.len())).collect()
    }

    #[test]
    fn lists_are_paired_byte_by_byte() {
        let (one, other) = ([span(100, 10), span(200, 20)], [span(1000, 15), span(2000, 3), span(3000, 12)]);
        let expected = [(100, 1000, 10), (200, 1010, 5), (205, 2000, 3), (208, 3000, 12)];
        assert_eq!(addresses(&paired(&one, &other)), expected);
        let large = paired(&[span(0, 2 * STAGED_BYTES + 1)], &[span(1 << 40, 2 * STAGED_BYTES + 1)]);
        assert_eq!(large.iter().map(|(part, _)| part.len()).collect::<Vec<_>>(), [STAGED_BYTES, STAGED_BYTES, 1]);
    }

    #[test]
    fn kernel_moves_many_small_parts_that_are_near() {
        let parts = |count: usize, len: usize, step: usize| -> Vec<Part> {
            (0..count).map(|index| (index * len, span(4096 + index * step, len))).collect()
        };
        assert!(suits_kernel(&parts(KERNEL_PARTS_MIN, 100, 200), Way::Out));
        assert!(!suits_kernel(&parts(KERNEL_PARTS_MIN - 1, 100, 200), Way::Out));
        assert!(!suits_kernel(&parts(KERNEL_PARTS_MIN, KERNEL_PART_BYTES_MAX + 1, 1 << 20), Way::Out));
        // A source has 32 bits, a target 64.
        assert!(!suits_kernel(&parts(5, 100, 1 << 31), Way::Out) && suits_kernel(&parts(5, 100, 1 << 31), Way::In));
        assert_eq!(cover(&[(0, span(4100, 5)), (5, span(5000, 8))]), (4096, 912));
    }
}
