//! Whether this kernel can evict a guest's pages.

use rustix::io::Errno;
use weft_sys::memory::{Mapping, PAGE_BYTES};
use weft_sys::uffd::{Features, Uffd};

/// Why this kernel cannot evict a guest's pages, with the remedy. `None` if it can, or if this process may not use
/// userfaultfd to find out.
pub fn kernel_obstacle() -> Option<&'static str> {
    let memory = Mapping::lendable("weft-probe", PAGE_BYTES).ok()?;
    let refused = Uffd::open(Features::NONE).ok()?.register(memory.span(), true).err()?;
    (Errno::from_io_error(&refused) == Some(Errno::INVAL)).then_some(
        "this kernel cannot write-protect shared memory, which evicting a VM's pages requires; use Linux 5.19 or \
         newer (6.10 on ARM64)",
    )
}
