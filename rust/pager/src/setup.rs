//! Checks what a window needs of the kernel and of its options, and opens its userfaultfd.

use weft_page_removal::EvictionMethod;
use weft_sys::memory::PAGE_BYTES as PAGE;
use weft_sys::reclaim;
use weft_sys::uffd::{Features, Uffd};

use crate::error_messages::PagerError;
use crate::options::{Options, RegionMode};

/// Refuses options that contradict each other, and a kernel whose pages are too large.
pub(crate) fn check_options(mode: RegionMode, options: &Options) -> Result<(), PagerError> {
    options.check()?;
    if options.inline_faults && mode != RegionMode::Read {
        let detail = "only the faults of a read-only window can be served inline".to_owned();
        return Err(PagerError::BadArgument { detail });
    }
    check_page_size(weft_sys::memory::kernel_page_bytes())
}

/// Some kernels for ARM64 have larger pages, and neither userfaultfd nor the page map can divide one.
fn check_page_size(bytes: usize) -> Result<(), PagerError> {
    if bytes == PAGE {
        return Ok(());
    }
    Err(PagerError::page_size(bytes))
}

/// Whether a window is served by signals. On ARM64, a userfaultfd cannot protect coherent pages before Linux 6.10.
pub(crate) fn needs_signals(is_coherent: bool) -> bool {
    Uffd::is_unavailable() || is_coherent && Uffd::supported().is_ok_and(|found| !found.has(Features::WRITE_PROTECT))
}

/// Opens a userfaultfd with the features that a window needs. `method` is for one whose written pages can be evicted.
pub(crate) fn open_uffd(
    mode: RegionMode,
    method: Option<EvictionMethod>,
    is_coherent: bool,
    options: &Options,
) -> Result<Uffd, PagerError> {
    let mut wanted = Features::EVENT_REMAP.with(Features::EVENT_UNMAP);
    // Dropping content that never changes needs no care, and the evictor drops pages of a read-only window all the time.
    if mode != RegionMode::Read {
        wanted = wanted.with(Features::EVENT_REMOVE);
    }
    if options.inline_faults {
        wanted = wanted.with(Features::SIGBUS);
    }
    wanted = wanted.with(match method {
        Some(EvictionMethod::Move) => Features::WRITE_PROTECT.with(Features::WRITE_PROTECT_ASYNC),
        Some(EvictionMethod::Copy) if reclaim::protection_keeps_pins() => Features::WRITE_PROTECT,
        _ if is_coherent => Features::WRITE_PROTECT,
        _ => Features::NONE,
    });
    let supported = match Uffd::supported() {
        Ok(supported) => supported,
        Err(error) if error.raw_os_error() == Some(rustix::io::Errno::PERM.raw_os_error()) => {
            return Err(PagerError::no_userfaultfd());
        }
        Err(error) if error.raw_os_error() == Some(rustix::io::Errno::NOSYS.raw_os_error()) => {
            let detail = "this kernel is built without userfaultfd".to_owned();
            return Err(PagerError::NotSupported { detail });
        }
        Err(error) => return Err(PagerError::System { what: "open a userfaultfd", error }),
    };
    let lacking = supported.lacking(wanted);
    if lacking != Features::NONE {
        return Err(PagerError::NotSupported {
            detail: format!("this kernel's userfaultfd lacks features {:#x}: use Linux 5.10 or newer", lacking.0),
        });
    }
    // Optional features: moving pages is faster than copying, and the thread id lets a fault thread run on the CPU of
    // the thread it serves. Without poison, an empty file is mapped over lost pages.
    let optional =
        [Features::MOVE, Features::THREAD_ID, Features::POISON].into_iter().filter(|&feature| supported.has(feature));
    let wanted = optional.fold(wanted, Features::with);
    Uffd::open(wanted).map_err(PagerError::system("open a userfaultfd"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn larger_pages_are_refused_by_name() {
        assert!(check_page_size(4096).is_ok());
        let refused = check_page_size(16384).expect_err("a kernel of a Raspberry Pi 5");
        assert!(refused.to_string().contains("16 KiB"), "{refused}");
    }
}
