//! The calls that start threads and processes, and the one that ends a thread. A child is inside the gate before its first instruction.

use std::ffi::c_int;
use std::sync::atomic::Ordering;

use libc::{CLONE_CHILD_CLEARTID, CLONE_CHILD_SETTID, CLONE_PARENT_SETTID, CLONE_PIDFD, CLONE_SIGHAND};
use libc::{CLONE_THREAD, CLONE_VFORK, CLONE_VM, REG_RAX, REG_RSP};

use crate::assembly::{self, system_call};
use crate::delivery::Visit;
use crate::frame::{Call, Frame};
use crate::hooks::{self, Unknown};
use crate::program_memory::{Lasting, PAGE};
use crate::refusals;
use crate::thread::Thread;

const CLONE_CLEAR_SIGHAND: u64 = 1 << 32;
const ID_BYTES: u64 = 4;
/// The first version of `struct clone_args`.
const REQUEST_BYTES_MIN: u64 = 64;
/// The kernel follows no longer list of robust mutexes, and takes no more ids for a child.
const ROBUST_MAX: usize = 2048;
const CHOSEN_IDS_MAX: u64 = 32;

/// `struct clone_args`, which can express all four calls.
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct Request {
    flags: u64,
    descriptor_at: u64,
    child_id_at: u64,
    parent_id_at: u64,
    exit_signal: u64,
    stack: u64,
    stack_bytes: u64,
    thread_data: u64,
    chosen_ids_at: u64,
    chosen_ids: u64,
}

impl Request {
    fn has(&self, flags: c_int) -> bool {
        self.flags & u64::from(flags as u32) != 0
    }
}

impl Visit<'_> {
    /// `clone`, `clone3`, `fork` and `vfork`. Returns the result, in a forked child too.
    pub fn start_child(&mut self, call: &Call) -> i64 {
        let request = match self.read_request(call) {
            Ok(request) => request,
            Err(error) => return error,
        };
        self.thread.has_children.set(self.thread.has_children.get() || !request.has(CLONE_THREAD));
        let pin =
            |flags, at| self.memory.pin(&self.thread.stub.pins, at, u64::from(request.has(flags)) * ID_BYTES, false);
        pin(CLONE_PIDFD, request.descriptor_at);
        pin(CLONE_PARENT_SETTID, request.parent_id_at);
        pin(CLONE_CHILD_SETTID | CLONE_CHILD_CLEARTID, request.child_id_at);
        let chosen_bytes = request.chosen_ids.min(CHOSEN_IDS_MAX) * ID_BYTES;
        self.memory.pin(&self.thread.stub.pins, request.chosen_ids_at, chosen_bytes, false);
        hooks::get().before_call.inspect(|hook| hook(call.number));
        let result = if request.has(CLONE_VM) { self.share_memory(call, &request) } else { self.fork(call, &request) };
        self.thread.stub.pins.release();
        result
    }

    fn read_request(&self, call: &Call) -> Result<Request, i64> {
        let [first, second, parent_id_at, child_id_at, ..] = call.arguments;
        let mut request = Request::default();
        match call.number {
            libc::SYS_vfork => request.flags = (CLONE_VM | CLONE_VFORK) as u64,
            libc::SYS_clone => {
                let (flags, descriptor_at) = (u64::from(first as u32), parent_id_at);
                request = Request { flags, stack: second, parent_id_at, descriptor_at, child_id_at, ..request };
            }
            libc::SYS_clone3 if second < REQUEST_BYTES_MIN => return Err(-i64::from(libc::EINVAL)),
            libc::SYS_clone3 => {
                self.memory.pin(&self.thread.stub.pins, first, second.min(PAGE), false);
                // SAFETY: the copy is no longer than the request, which consists of integers.
                unsafe { self.memory.copy(&raw mut request as u64, first, second.min(size_of::<Request>() as u64)) }?;
            }
            _ => {}
        }
        Ok(request)
    }

    /// Keeps the id of a child resident, which the kernel writes when the child begins and when it exits.
    fn keep_id(&self, child: &Thread, request: &Request) {
        let len = u64::from(request.has(CLONE_CHILD_SETTID | CLONE_CHILD_CLEARTID)) * ID_BYTES;
        self.memory.keep(&child.stub.pins, Lasting::ThreadId, request.child_id_at, len);
    }

    fn fork(&mut self, call: &Call, request: &Request) -> i64 {
        let fork = &|| {
            self.memory.block_signals();
            // SAFETY: it is the program's call. The lock gives the child a table of actions that matches the kernel's.
            self.thread.actions().locked(|_| unsafe { system_call(call.number, call.arguments) })
        };
        let end_paging = &|| refusals::end_paging(Unknown::Fork);
        // The hook uses thread-local data in the child too.
        let result = if request.has(libc::CLONE_SETTLS) {
            end_paging();
            fork()
        } else {
            (hooks::get().fork)(end_paging, fork)
        };
        if result == 0 {
            self.thread.become_only();
            self.thread.has_thread_data.set(self.thread.has_thread_data.get() && !request.has(libc::CLONE_SETTLS));
            // Nobody serves the child's memory yet. This touches only the page that the parent has pinned.
            self.keep_id(self.thread, request);
            enter(self.thread, self.thread.enable_dispatch(), request.flags);
            use_stack(self.frame, request);
        }
        result
    }

    fn share_memory(&mut self, call: &Call, request: &Request) -> i64 {
        let Some(child) = Thread::take() else { return -i64::from(libc::ENOMEM) };
        self.keep_id(child, request);
        // Only the C library's threads have all of these flags. The parent of a `vfork` does not run meanwhile.
        let is_pthread =
            [libc::CLONE_SETTLS, CLONE_PARENT_SETTID, CLONE_CHILD_CLEARTID].into_iter().all(|it| request.has(it));
        let borrows = request.has(CLONE_VFORK) && !request.has(libc::CLONE_SETTLS) && self.thread.has_thread_data.get();
        child.has_thread_data.set(is_pthread || borrows);
        child.inherit_actions(self.thread, request.has(CLONE_SIGHAND));
        child.set_mask(self.thread.shown_mask(self.frame.context.mask));
        if request.has(CLONE_THREAD) {
            self.thread.note_new_thread();
            child.join(self.thread)
        } else {
            child.lead()
        }
        if request.has(CLONE_VFORK) {
            child.signal_stack.set(self.thread.signal_stack.get());
            // This thread handles no signal until the child is done.
            self.thread.own_mask.store(u64::MAX, Ordering::Relaxed);
        }
        child.call.set(Call { arguments: [request.flags; 6], ..*call });
        // The child returns from a copy of this frame, on its own stack of the gate.
        let at = child.stack_top() - self.frame_bytes();
        // SAFETY: no thread uses that stack, and the bytes are a frame.
        let frame = unsafe {
            std::ptr::copy_nonoverlapping((&raw const *self.frame).cast(), at as *mut u8, self.frame_bytes() as usize);
            &mut *(at as *mut Frame)
        };
        frame.context.vector_state = child.stack_top() - (self.thread.stack_top() - frame.context.vector_state);
        frame.context.stack = child.stack();
        frame.context.set(REG_RAX, 0);
        use_stack(frame, request);
        self.memory.block_signals();
        // SAFETY: it is the program's call, and only the child uses the frame.
        let result = unsafe { assembly::clone_into(call.number, call.arguments, at, begin_child) };
        if result < 0 || request.has(CLONE_VFORK) && !request.has(CLONE_THREAD) {
            child.free();
        } else if !request.has(CLONE_THREAD) {
            // It may be killed, or run another program.
            child.free_after(result);
        }
        result
    }

    /// When a thread exits or its process runs another program, the kernel marks the robust mutexes that it still holds.
    pub fn pin_robust_mutexes(&self, id: i64) {
        let (mut head, mut len) = (0_u64, 0_u64);
        // SAFETY: the kernel writes two words.
        unsafe { system_call(libc::SYS_get_robust_list, [id as u64, &raw mut head as u64, &raw mut len as u64]) };
        if let Ok([first, word_offset, pending]) = if head == 0 { Err(0) } else { self.memory.read::<[u64; 3]>(head) } {
            let pin = |at: u64, len| self.memory.pin(&self.thread.stub.pins, at, len, false);
            pin(head, len);
            // The lowest bit marks a mutex with priority inheritance.
            let next = |entry: &u64| Some(self.memory.read::<u64>(*entry).ok()? & !1);
            let held = std::iter::successors(Some(first & !1), next).take_while(|entry| *entry != head);
            for entry in held.take(ROBUST_MAX).chain([pending & !1]) {
                pin(entry, size_of::<u64>() as u64);
                pin(entry.wrapping_add(word_offset), ID_BYTES);
            }
        }
    }

    /// `exit`
    pub fn end_thread(&mut self, call: &Call) -> ! {
        self.pin_robust_mutexes(self.thread.id());
        self.thread.set_mask(u64::MAX);
        hooks::get().before_call.inspect(|hook| hook(call.number));
        self.memory.block_signals();
        self.thread.free_after(self.thread.id());
        // SAFETY: it is the program's call.
        unsafe { system_call(call.number, call.arguments) };
        unreachable!("the thread has ended")
    }
}

fn use_stack(frame: &mut Frame, request: &Request) {
    if request.stack != 0 {
        frame.context.set(REG_RSP, request.stack.wrapping_add(request.stack_bytes));
    }
}

extern "C" fn begin_child(frame: u64) {
    // SAFETY: the parent has put a frame there.
    let thread = Thread::of(unsafe { &(*(frame as *const Frame)).context }).expect("the parent has given it a stack");
    enter(thread, thread.attach(), thread.call.get().arguments[0]);
    thread.set_dispatched(true);
}

fn enter(thread: &Thread, attached: Result<(), i64>, flags: u64) {
    if let Err(error) = attached {
        hooks::stop(format_args!("the system calls of a new thread cannot be intercepted (error {})", -error));
    }
    if flags & CLONE_CLEAR_SIGHAND != 0 {
        thread.actions().clear_handlers();
    }
}
