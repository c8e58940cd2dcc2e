//! All of the gate's assembly. The kernel lets system calls pass only from the part that [`unchecked_code`] names.

use std::arch::{asm, global_asm};
use std::cell::Cell;
use std::ffi::c_long;
use std::mem::offset_of;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use weft_sys::call_pins::CallPins;

/// The length of the `syscall` instruction.
pub const SYSCALL_BYTES: u64 = 2;

/// What the stub needs of a thread. The GS register points to it, because `vfork` and `clone` children share thread-local data.
#[repr(C)]
pub struct StubState {
    pub pins: CallPins,
    /// The address after the program's `syscall` instruction.
    pub return_to: Cell<u64>,
    /// Not 0 if the handler must see the result.
    pub wants_result: Cell<u64>,
    /// What the call does to a regular file; 0 if nothing.
    pub file_access: AtomicU64,
}

impl StubState {
    /// Releases what a call holds, as the stub does.
    pub fn end_call(&self) {
        self.pins.release();
        self.file_access.store(0, Ordering::Release);
    }
}

global_asm!(
    ".macro label name; .globl \\name; .hidden \\name; \\name:; .endm",
    // The stub. Like the instruction that it stands for, it changes only rax, rcx and r11, and uses no stack.
    "label weft_gate_stub",
    "    syscall",
    "    lea rcx, [rax + {efault}]",
    "    jrcxz 3f",
    "    mov rcx, qword ptr gs:[{wants_result}]",
    "    jrcxz 2f",
    "3:  jmp weft_gate_result",
    "2:  mov qword ptr gs:[{pins}], 0",
    "    mov qword ptr gs:[{file_access}], 0",
    "    jmp qword ptr gs:[{return_to}]",
    "label weft_gate_stub_end",
    // Where the gate's signal handler returns to.
    "label weft_gate_restorer",
    "    mov eax, {sigreturn}",
    "    syscall",
    // fn(first, second, third, fourth, number, is_valid: &bool) -> Attempt. Only `syscall` leaves more than 0 in rcx.
    // The program's handlers can unwind from this function and the next.
    "label weft_gate_direct",
    "    .cfi_startproc",
    "    mov r10, rcx",
    "    xor ecx, ecx",
    "    cmp byte ptr [r9], 0",
    "    je weft_gate_direct_end",
    "    mov rax, r8",
    "    syscall",
    "label weft_gate_direct_end",
    "    mov rdx, rcx",
    "    ret",
    "    .cfi_endproc",
    // fn(call: &[u64; 7], frame, body) -> i64. A child gets a stack of the program, which it must not use yet. It continues on this
    // one if `body` is 0. Otherwise it enters `body` like a signal handler whose frame is `frame`.
    "label weft_gate_call",
    "    .cfi_startproc",
    "    push rbx; .cfi_adjust_cfa_offset 8; .cfi_rel_offset rbx, 0",
    "    push r12; .cfi_adjust_cfa_offset 8; .cfi_rel_offset r12, 0",
    "    mov rbx, rsi",
    "    mov r12, rdx",
    "    test r12, r12",
    "    cmovz rbx, rsp",
    "    mov rax, [rdi]",
    "    mov rsi, [rdi + 16]",
    "    mov rdx, [rdi + 24]",
    "    mov r10, [rdi + 32]",
    "    mov r8, [rdi + 40]",
    "    mov r9, [rdi + 48]",
    "    mov rdi, [rdi + 8]",
    "    syscall",
    "    test rax, rax",
    "    jnz 2f",
    "    mov rsp, rbx",
    "    test r12, r12",
    "    jz 2f",
    "    mov rdi, rsp",
    "    jmp r12",
    "2:  pop r12; .cfi_adjust_cfa_offset -8; .cfi_restore r12",
    "    pop rbx; .cfi_adjust_cfa_offset -8; .cfi_restore rbx",
    "    ret",
    "    .cfi_endproc",
    // The first instruction that is checked again. It traps, and the handler finds the result in place of a call's number.
    "label weft_gate_result",
    "    syscall",
    "    ud2",
    // fn(to, from, len) -> bool and fn(at) -> bool. After a fault in them, the handler continues at the label for failure.
    "label weft_gate_copy",
    "    mov rcx, rdx",
    "    rep movsb",
    "    mov eax, 1",
    "    ret",
    "label weft_gate_touch",
    "    lock or byte ptr [rdi], 0",
    "    mov eax, 1",
    "    ret",
    "label weft_gate_failed",
    "    xor eax, eax",
    "    ret",
    efault = const libc::EFAULT,
    sigreturn = const libc::SYS_rt_sigreturn,
    pins = const offset_of!(StubState, pins),
    file_access = const offset_of!(StubState, file_access),
    return_to = const offset_of!(StubState, return_to),
    wants_result = const offset_of!(StubState, wants_result),
);

unsafe extern "C" {
    fn weft_gate_stub();
    fn weft_gate_stub_end();
    fn weft_gate_restorer();
    fn weft_gate_direct_end();
    fn weft_gate_result();
    /// Copies bytes. Returns `false` after a fault.
    pub fn weft_gate_copy(to: u64, from: u64, len: u64) -> bool;
    /// Writes to a byte atomically, without changing it. Returns `false` after a fault.
    pub fn weft_gate_touch(at: u64) -> bool;
    fn weft_gate_failed();
}

/// Every value is a possible result of `lseek`, so a second register says whether the call was made.
#[repr(C)]
struct Attempt {
    result: i64,
    was_made: u64,
}

unsafe extern "C-unwind" {
    fn weft_gate_call(call: &[u64; 7], frame: u64, body: u64) -> i64;
    fn weft_gate_direct(
        first: u64,
        second: u64,
        third: u64,
        fourth: u64,
        number: c_long,
        is_valid: &AtomicBool,
    ) -> Attempt;
}

fn address(label: unsafe extern "C" fn()) -> u64 {
    label as usize as u64
}

/// The stub, which begins with its `syscall` instruction.
pub fn stub() -> Range<u64> {
    address(weft_gate_stub)..address(weft_gate_stub_end)
}

/// The instructions of [`call_if`] from before its check to its `syscall`. If they end with 0 in rcx, the call was not made.
pub fn direct_entry() -> Range<u64> {
    weft_gate_direct as *const () as u64..address(weft_gate_direct_end)
}

/// The instruction with which the stub passes a result to the handler.
pub fn result_trap() -> u64 {
    address(weft_gate_result)
}

/// The code whose system calls are not dispatched.
pub fn unchecked_code() -> Range<u64> {
    address(weft_gate_stub)..address(weft_gate_result)
}

/// The return address of the gate's signal handler.
pub fn restorer() -> u64 {
    address(weft_gate_restorer)
}

/// Where a thread continues that has faulted at this instruction, if that is expected.
pub fn recovery_from(instruction: u64) -> Option<u64> {
    let failed = address(weft_gate_failed);
    (weft_gate_copy as *const () as u64..failed).contains(&instruction).then_some(failed)
}

/// Makes a system call of the gate's own. Returns a negative error number if it fails.
///
/// # Safety
/// As for that call.
pub unsafe fn system_call<const COUNT: usize>(number: c_long, arguments: [u64; COUNT]) -> i64 {
    let mut call = [number as u64; 7];
    call[1..].fill(0);
    call[1..=COUNT].copy_from_slice(&arguments);
    // SAFETY: the caller's promise.
    unsafe { weft_gate_call(&call, 0, 0) }
}

/// Makes a call with up to four arguments if a flag is set.
///
/// # Safety
/// As for that call.
pub unsafe fn call_if(is_valid: &AtomicBool, number: c_long, [first, second, third, fourth]: [u64; 4]) -> Option<i64> {
    // SAFETY: the caller's promise.
    let attempt = unsafe { weft_gate_direct(first, second, third, fourth, number, is_valid) };
    (attempt.was_made != 0).then_some(attempt.result)
}

/// The base of the GS register, without a system call.
///
/// # Safety
/// The kernel has enabled the instruction.
pub unsafe fn read_gs_base() -> u64 {
    let base;
    // SAFETY: the caller's promise.
    unsafe { asm!("rdgsbase {}", out(reg) base, options(nostack, nomem, preserves_flags)) };
    base
}

/// Makes a call whose child shares the address space. The child runs `body`, and then returns from the signal frame at `frame`.
///
/// # Safety
/// As for that call. The frame is on a stack that only the child uses.
pub unsafe fn clone_into(number: c_long, arguments: [u64; 6], frame: u64, body: extern "C" fn(u64)) -> i64 {
    let mut call = [number as u64; 7];
    call[1..].copy_from_slice(&arguments);
    // SAFETY: the caller's promise.
    unsafe { weft_gate_call(&call, frame, body as usize as u64) }
}

/// Whether the kernel has enabled memory protection keys.
pub fn has_protection_keys() -> bool {
    const OSPKE: u32 = 1 << 4;
    #[allow(unused_unsafe, reason = "older compilers need it")]
    // SAFETY: every x86-64 CPU has this instruction, and all that run Linux 5.11 well have the leaf.
    let leaf = unsafe { std::arch::x86_64::__cpuid_count(7, 0) };
    leaf.ecx & OSPKE != 0
}

/// Gives this signal handler access to memory with any protection key. Its return undoes that.
///
/// # Safety
/// The CPU [has them](has_protection_keys).
pub unsafe fn allow_all_keys() {
    // SAFETY: the caller's promise.
    unsafe { asm!("wrpkru", in("eax") 0, in("ecx") 0, in("edx") 0, options(nostack, preserves_flags)) };
}
