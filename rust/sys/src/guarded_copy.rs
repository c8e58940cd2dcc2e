//! Copies that fail where an ordinary copy gets SIGBUS: at a page of a truncated file, a failed disk or a lost region.
//!
//! A socket returns `EFAULT` for such a buffer. Checksums and TLS copy in user space, and must not turn that error into a
//! crash, least of all at a peer's request. So the copy is one known instruction, and a signal handler resumes after it, as the
//! kernel does for its own copies. Checking the pages first with `madvise` took as long as the copy, and 2 µs for one page.
//!
//! What if a handler that is installed later does not pass the signal on, or the CPU is not x86-64? Then the copy is an
//! ordinary one.

use std::io;

use crate::memory::Span;

/// Installs the handler, once. It passes on every SIGBUS that is not from these copies.
pub fn enable() {
    #[cfg(target_arch = "x86_64")]
    x86_64::enable();
}

impl Span {
    /// As [`copy_from`](Self::copy_from).
    ///
    /// # Errors
    /// `EFAULT`, after a part may have been copied.
    pub fn try_copy_from(self, source: &[u8]) -> io::Result<()> {
        copy(Self::of_const(source), self.part(0, source.len()).expect("the source is not longer"))
    }

    /// As [`copy_to`](Self::copy_to).
    ///
    /// # Errors
    /// `EFAULT`, after a part may have been copied.
    pub fn try_copy_to(self, target: &mut [u8]) -> io::Result<()> {
        copy(self.part(0, target.len()).expect("the target is not longer"), Self::of(target))
    }
}

#[cfg(not(target_arch = "x86_64"))]
fn copy(source: Span, target: Span) -> io::Result<()> {
    source.copy_span_to(target);
    Ok(())
}

#[cfg(target_arch = "x86_64")]
fn copy(source: Span, target: Span) -> io::Result<()> {
    // SAFETY: both spans are mapped and equally long. One is a Rust slice, so they do not overlap.
    match unsafe { x86_64::move_bytes(target.base(), source.base(), 0, source.len()) } {
        0 => Ok(()),
        _ => Err(io::Error::from_raw_os_error(libc::EFAULT)),
    }
}

#[cfg(target_arch = "x86_64")]
mod x86_64 {
    use std::ffi::{c_int, c_void};
    use std::sync::OnceLock;

    use crate::signal::{bus_error_action, pass_on, set_bus_error_handler};

    /// The length of `rep movsb`.
    const INSTRUCTION_BYTES: i64 = 2;

    static BEFORE: OnceLock<libc::sigaction> = OnceLock::new();

    /// Returns how many bytes were not copied. The unused argument puts `length` into the register that the instruction counts.
    #[unsafe(naked)]
    pub unsafe extern "sysv64" fn move_bytes(target: *mut u8, source: *const u8, _: usize, length: usize) -> usize {
        std::arch::naked_asm!("rep movsb", "mov rax, rcx", "ret")
    }

    pub fn enable() {
        if BEFORE.get().is_none() && bus_error_action().is_ok_and(|before| BEFORE.set(before).is_ok()) {
            // It cannot fail for this signal. The earlier handler must run on the stack that it asked for.
            let flags = BEFORE.get().map_or(0, |before| before.sa_flags & libc::SA_ONSTACK);
            let _ = set_bus_error_handler(handle, flags);
        }
    }

    extern "C" fn handle(signal: c_int, info: *mut libc::siginfo_t, context: *mut c_void) {
        // SAFETY: the kernel passes valid pointers. After the instruction, the function returns the count that is left.
        unsafe {
            let at = &mut (*context.cast::<libc::ucontext_t>()).uc_mcontext.gregs[libc::REG_RIP as usize];
            // A positive code is a fault, and not a signal that a process has sent.
            if *at == move_bytes as *const () as i64 && (*info).si_code > 0 {
                *at += INSTRUCTION_BYTES;
            } else {
                pass_on(BEFORE.get().expect("set before the handler"), signal, info, context);
            }
        }
    }
}

#[cfg(all(test, target_arch = "x86_64"))]
mod tests {
    use rustix::fs::{MemfdFlags, ftruncate, memfd_create};
    use rustix::mm::{MapFlags, ProtFlags, mmap};

    use super::*;
    use crate::memory::PAGE_BYTES;

    #[test]
    fn copy_beyond_the_end_of_a_mapped_file_fails() {
        enable();
        let file = memfd_create("short", MemfdFlags::CLOEXEC).expect("a memfd");
        ftruncate(&file, PAGE_BYTES as u64).expect("memory");
        let (rights, len) = (ProtFlags::READ | ProtFlags::WRITE, 2 * PAGE_BYTES);
        // SAFETY: a new mapping, which is never unmapped.
        let span = unsafe {
            Span::from_raw(
                mmap(std::ptr::null_mut(), len, rights, MapFlags::SHARED, &file, 0).expect("room").cast(),
                len,
            )
        };
        let mut bytes = vec![0; len];
        assert!(span.try_copy_from(&vec![7; len]).is_err() && span.try_copy_to(&mut bytes).is_err());
        span.try_copy_from(&[8; PAGE_BYTES]).expect("the first page exists");
        span.try_copy_to(&mut bytes[..PAGE_BYTES]).expect("the first page exists");
        assert_eq!(bytes[..PAGE_BYTES], [8; PAGE_BYTES]);
    }
}
