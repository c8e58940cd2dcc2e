//! The kernel's signal frame on x86-64, and the system call in it.

use std::ffi::{c_int, c_long};

use libc::{REG_R8, REG_R9, REG_R10, REG_RAX, REG_RDI, REG_RDX, REG_RSI};

use crate::assembly::system_call;

/// The size of the kernel's signal set.
pub const MASK_BYTES: u64 = 8;
/// No mask blocks these.
pub const UNBLOCKABLE: u64 = bit(libc::SIGKILL) | bit(libc::SIGSTOP);
pub const INTERRUPTED: i64 = -(libc::EINTR as i64);
const ARGUMENTS: [c_int; 6] = [REG_RDI, REG_RSI, REG_RDX, REG_R10, REG_R8, REG_R9];

/// A signal, as a set.
pub const fn bit(signal: c_int) -> u64 {
    1 << (signal - 1)
}

/// Changes which signals the kernel blocks in this thread, and returns those from before.
pub fn change_mask(how: c_int, mask: u64) -> u64 {
    let mut before = 0_u64;
    // SAFETY: both sets are live values.
    unsafe {
        system_call(libc::SYS_rt_sigprocmask, [how as u64, &raw const mask as u64, &raw mut before as u64, MASK_BYTES])
    };
    before
}

/// `struct rt_sigframe`. The vector registers follow it.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct Frame {
    pub return_address: u64,
    pub context: Context,
    pub info: Info,
}

/// `struct ucontext`: the state that the thread returns to.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct Context {
    flags: u64,
    link: u64,
    pub stack: Stack,
    registers: [u64; 23],
    /// The address of the vector registers. With 0, they are reset.
    pub vector_state: u64,
    reserved: [u64; 8],
    pub mask: u64,
}

/// `stack_t`: an alternate signal stack.
#[repr(C)]
#[derive(Clone, Copy, Default)]
pub struct Stack {
    pub base: u64,
    pub flags: u32,
    pub padding: u32,
    pub len: u64,
}

/// `siginfo_t`.
#[repr(C)]
#[derive(Clone, Copy, Default)]
pub struct Info {
    pub signal: c_int,
    error: c_int,
    pub code: c_int,
    padding: c_int,
    pub details: [u64; 14],
}

/// A system call.
#[derive(Clone, Copy)]
pub struct Call {
    pub number: c_long,
    pub arguments: [u64; 6],
}

impl Context {
    /// One of the `REG_` registers.
    pub fn get(&self, register: c_int) -> u64 {
        self.registers[register as usize]
    }

    pub fn set(&mut self, register: c_int, value: u64) {
        self.registers[register as usize] = value;
    }

    /// The call that the thread has tried to make.
    pub fn call(&self) -> Call {
        Call { number: (self.get(REG_RAX) as c_int).into(), arguments: ARGUMENTS.map(|register| self.get(register)) }
    }

    pub fn set_call(&mut self, call: &Call) {
        self.set(REG_RAX, call.number as u64);
        ARGUMENTS.into_iter().zip(call.arguments).for_each(|(register, value)| self.set(register, value));
    }
}

impl Info {
    /// A signal that the kernel sends by itself.
    pub fn of_kernel(signal: c_int) -> Self {
        Self { signal, code: libc::SI_KERNEL, ..Self::default() }
    }

    /// Whether the instruction that the thread executes has raised it. Such a signal can be neither blocked nor ignored.
    pub fn is_fault(&self) -> bool {
        matches!(self.signal, libc::SIGSEGV | libc::SIGBUS | libc::SIGSYS) && self.code > 0
    }

    /// Makes it pending again, for this thread.
    pub fn send_again(&self) {
        // SAFETY: the information is a live value. A thread may send itself any.
        unsafe {
            let [process, thread] = [libc::SYS_getpid, libc::SYS_gettid].map(|call| system_call(call, []) as u64);
            system_call(libc::SYS_rt_tgsigqueueinfo, [process, thread, self.signal as u64, &raw const *self as u64]);
        }
    }
}
