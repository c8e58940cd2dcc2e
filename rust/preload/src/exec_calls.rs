//! The functions with which a process runs another program. That ends its pager, so its forked children get their pages first.
//!
//! Some of them are variadic, so each saves its arguments, and continues in the C library's function by a jump.

use std::arch::naked_asm;
use std::ffi::{CStr, c_void};
use std::sync::atomic::{AtomicPtr, Ordering};

use crate::{growth, next_function};

macro_rules! exec_calls {
    ($($index:literal $name:ident $text:literal),*) => {
        const NAMES: &[&CStr] = &[$($text),*];
        $(
            #[unsafe(no_mangle)]
            #[unsafe(naked)]
            unsafe extern "C" fn $name() {
                #[cfg(target_arch = "x86_64")]
                naked_asm!(
                    "push rdi", "push rsi", "push rdx", "push rcx", "push r8", "push r9", "push rax",
                    "mov edi, {index}", "call {prepare}", "mov r11, rax",
                    "pop rax", "pop r9", "pop r8", "pop rcx", "pop rdx", "pop rsi", "pop rdi",
                    "jmp r11",
                    index = const $index,
                    prepare = sym prepare,
                );
                #[cfg(target_arch = "aarch64")]
                naked_asm!(
                    "stp x29, x30, [sp, #-80]!",
                    "stp x0, x1, [sp, #16]", "stp x2, x3, [sp, #32]", "stp x4, x5, [sp, #48]", "stp x6, x7, [sp, #64]",
                    "mov x0, #{index}", "bl {prepare}", "mov x16, x0",
                    "ldp x0, x1, [sp, #16]", "ldp x2, x3, [sp, #32]", "ldp x4, x5, [sp, #48]", "ldp x6, x7, [sp, #64]",
                    "ldp x29, x30, [sp], #80",
                    "br x16",
                    index = const $index,
                    prepare = sym prepare,
                );
            }
        )*
    };
}

exec_calls!(
    0 execve c"execve", 1 execv c"execv", 2 execvp c"execvp", 3 execvpe c"execvpe",
    4 execl c"execl", 5 execle c"execle", 6 execlp c"execlp", 7 fexecve c"fexecve"
);

static FUNCTIONS: [AtomicPtr<c_void>; NAMES.len()] = [const { AtomicPtr::new(std::ptr::null_mut()) }; NAMES.len()];

/// Looks the functions up before the program's own code: a child of `vfork` must not take the loader's lock.
pub fn begin() {
    for index in 0..NAMES.len() {
        function(index);
    }
}

fn function(index: usize) -> *mut c_void {
    if FUNCTIONS[index].load(Ordering::Relaxed).is_null() {
        FUNCTIONS[index].store(next_function(NAMES[index]), Ordering::Relaxed);
    }
    FUNCTIONS[index].load(Ordering::Relaxed)
}

extern "C" fn prepare(index: usize) -> *mut c_void {
    growth::end();
    function(index)
}
