//! The course of a system call: pin its memory, send the thread to the stub, and finish where the stub cannot.

use std::ffi::c_int;

use libc::{REG_RAX, REG_RCX, REG_RIP};
use weft_sys::call_pins;

use crate::assembly::{self, SYSCALL_BYTES, system_call};
use crate::buffers::Walk;
use crate::delivery::Visit;
use crate::direct;
use crate::files::{self, Kind};
use crate::frame::Call;
use crate::hooks::{self, Unknown};
use crate::program_memory::{BAD_ADDRESS, Lasting, paged_part};
use crate::refusals;
use crate::splitting::file_queue::{self, Access};
use crate::splitting::{self, Course, Form, PIECE_BYTES, Transfer, streams};
use crate::thread::Thread;

const RSEQ_FLAG_UNREGISTER: u64 = 1;
const ARCH_SET_FS: u64 = 0x1002;
/// The advice that drops content, now or in a child. The last two set what a fork wipes.
const ADVICE_FOR_HOOK: [c_int; 5] =
    [libc::MADV_DONTNEED, libc::MADV_DONTNEED_LOCKED, libc::MADV_FREE, libc::MADV_WIPEONFORK, libc::MADV_KEEPONFORK];

/// Makes or emulates a call in the handler, and returns its result, if it has one.
type Perform = fn(&mut Visit<'_>, &Call) -> Option<i64>;

fn change_mappings(_: &mut Visit<'_>, call: &Call) -> Option<i64> {
    let may_wipe = call.number == libc::SYS_madvise && ADVICE_FOR_HOOK[3..].contains(&(call.arguments[2] as c_int));
    // SAFETY: it is the program's call.
    Some((hooks::get().change_mappings)(may_wipe, &|| unsafe { system_call(call.number, call.arguments) }))
}

impl Visit<'_> {
    /// The program has tried to make a system call.
    pub fn begin_call(&mut self) {
        let (thread, call) = (self.thread, self.frame.context.call());
        thread.call.set(call);
        thread.stub.return_to.set(self.frame.context.get(REG_RIP));
        thread.forget_call();
        direct::note_call(&call);
        let Some(perform) = self.in_handler(&call) else {
            match splitting::begin(thread, &self.memory) {
                Course::Done(result) => return self.return_to_program(result),
                Course::Pieces(progress) => thread.progress.set(progress),
                Course::Whole => {}
            }
            return self.send_to_stub();
        };
        // These calls change who gets a signal, so one that has arrived is delivered first.
        self.memory.block_signals();
        if thread.has_postponed.get() {
            return self.undo_call();
        }
        if let Some(result) = perform(self, &call) {
            self.return_to_program(result);
        }
    }

    /// The function for a call that does not go to the stub.
    fn in_handler(&self, call: &Call) -> Option<Perform> {
        let [first, _, third, ..] = call.arguments;
        let has_hooks = || call_pins::is_watching() && self.thread.has_thread_data.get();
        Some(match call.number {
            libc::SYS_rt_sigaction => |visit, call| Some(visit.change_action(call.arguments).err().unwrap_or(0)),
            libc::SYS_rt_sigprocmask => |visit, call| Some(visit.change_mask(call.arguments).err().unwrap_or(0)),
            libc::SYS_rt_sigpending => |visit, call| Some(visit.list_pending(call.arguments).err().unwrap_or(0)),
            libc::SYS_sigaltstack => |visit, call| Some(visit.change_stack(call.arguments).err().unwrap_or(0)),
            libc::SYS_rt_sigreturn => |visit, _| {
                visit.return_from_handler();
                None
            },
            libc::SYS_clone | libc::SYS_clone3 | libc::SYS_fork | libc::SYS_vfork => {
                |visit, call| Some(visit.start_child(call))
            }
            libc::SYS_exit => |visit, call| visit.end_thread(call),
            libc::SYS_mprotect | libc::SYS_pkey_mprotect if has_hooks() => change_mappings,
            libc::SYS_madvise if ADVICE_FOR_HOOK.contains(&(third as c_int)) && has_hooks() => change_mappings,
            libc::SYS_ptrace if first == u64::from(libc::PTRACE_TRACEME) => {
                |visit, call| Some(visit.become_traced(call))
            }
            _ => return None,
        })
    }

    /// Takes the thread out of the gate. It would stop at each SIGSYS, although its tracer may be suspended in `vfork`.
    fn become_traced(&mut self, call: &Call) -> i64 {
        let (thread, context) = (self.thread, &mut self.frame.context);
        // SAFETY: it is the program's call, which takes no pointer.
        let result = refusals::buffers_of(call)
            .map_or_else(|error| -i64::from(error), |_| unsafe { system_call(call.number, call.arguments) });
        if result == 0 {
            if !Thread::running()
                .any(|other| !std::ptr::eq(other, thread) && std::ptr::eq(other.actions(), thread.actions()))
            {
                thread.actions().restore();
            }
            (context.stack, context.mask) = (thread.signal_stack.get(), thread.shown_mask(context.mask));
            thread.end_dispatch();
        }
        result
    }

    /// Pins the memory of the call, or of its next piece, and has the stub make it.
    fn send_to_stub(&mut self) {
        let (thread, whole) = (self.thread, self.thread.call.get());
        let (transfer, progress) = (Transfer::of(&whole, &self.memory), thread.progress.get());
        let is_split = progress.total > 0;
        let mut call = transfer.filter(|_| is_split).map_or(whole, |it| streams::piece(&it, thread, &self.memory));
        self.hide_sigsys(&mut call);
        if self.answer_with_pending() {
            return;
        }
        let buffers = match refusals::buffers_of(&call) {
            Ok(buffers) => buffers,
            Err(error) => return self.return_to_program(-i64::from(error)),
        };
        self.prepare_file(&call, transfer.filter(|_| !is_split));
        let reads = transfer.is_some_and(|transfer| transfer.reads);
        let visit = &|at, len| self.memory.pin(&thread.stub.pins, at, len, reads && (is_split || len > PIECE_BYTES));
        let walk = Walk { memory: &self.memory, wants_text: &|at| !paged_part(at, 1).is_empty(), visit };
        buffers.iter().for_each(|buffer| walk.buffer(&call, *buffer));
        if transfer.is_some_and(|transfer| streams::is_broken(&transfer, progress)) {
            return self.return_to_program(progress.done as i64);
        }
        // The program's registers must be restored if the kernel gets other arguments.
        let wants_result = is_split || call.arguments != whole.arguments || self.prepare_later_access(&call);
        thread.stub.wants_result.set((wants_result || thread.held.get().info.signal != 0).into());
        hooks::get().before_call.inspect(|hook| hook(call.number));
        self.frame.context.set_call(&call);
        // The `syscall` instruction sets this register, so it tells whether the call has begun.
        self.frame.context.set(REG_RCX, 0);
        self.frame.context.set(REG_RIP, assembly::stub().start);
    }

    /// Waits for other threads' split calls on the call's file, or ends paging for a write to an unknown device.
    fn prepare_file(&self, call: &Call, transfer: Option<Transfer>) {
        let may_end_paging = transfer.is_some_and(|transfer| !transfer.reads) && call_pins::is_watching();
        if !may_end_paging && Thread::running_ids().nth(1).is_none() {
            return;
        }
        let Some(transfer) = transfer.filter(|it| matches!(it.form, Form::AtPosition | Form::AtOffset(_))) else {
            return Access::of(call).into_iter().for_each(|access| file_queue::enter(self.thread, access));
        };
        let file = files::describe(transfer.file);
        match file.kind {
            Kind::Regular => file_queue::enter(self.thread, Access::to(file, &transfer)),
            Kind::UnknownDevice if may_end_paging => {
                refusals::end_paging(Unknown::Write(transfer.file));
            }
            _ => {}
        }
    }

    /// Pins memory that the kernel remembers. Returns whether [`finish_later_access`](Self::finish_later_access) is needed.
    fn prepare_later_access(&self, call: &Call) -> bool {
        let [at, len, ..] = call.arguments;
        match call.number {
            libc::SYS_set_tid_address => self.memory.keep(&self.thread.stub.pins, Lasting::ThreadId, at, 4),
            libc::SYS_arch_prctl if at == ARCH_SET_FS => self.thread.has_thread_data.set(false),
            libc::SYS_rseq => self.memory.pin(&self.thread.stub.pins, at, u64::from(len as u32), false),
            libc::SYS_exit_group | libc::SYS_execve | libc::SYS_execveat if call_pins::is_watching() => {
                Thread::running_ids().for_each(|id| self.pin_robust_mutexes(id));
            }
            _ => {}
        }
        call.number == libc::SYS_rseq
    }

    fn finish_later_access(&self, call: &Call, result: i64) {
        let [at, len, flags, ..] = call.arguments;
        if call.number == libc::SYS_rseq && result == 0 {
            let len = if flags & RSEQ_FLAG_UNREGISTER == 0 { u64::from(len as u32) } else { 0 };
            self.memory.keep(&self.thread.stub.pins, Lasting::RestartableSequences, at, len);
        }
    }

    /// The kernel has returned from the stub's call. Returns whether the program's call is over.
    pub fn end_piece(&mut self, result: i64) -> bool {
        let call = self.thread.call.get();
        if result == BAD_ADDRESS {
            refusals::report_fault(&call, &self.memory);
        }
        self.finish_later_access(&call, result);
        self.thread.stub.pins.release();
        if self.thread.progress.get().is_waiting && result >= 0 {
            self.thread.progress.set(splitting::resume(self.thread, &self.memory));
            self.send_to_stub();
            return self.frame.context.get(REG_RIP) != assembly::stub().start;
        }
        match streams::count(self.thread, &self.memory, result) {
            Some(result) => self.return_to_program(result),
            None => self.send_to_stub(),
        }
        self.frame.context.get(REG_RIP) != assembly::stub().start
    }

    /// Makes the thread continue after the program's `syscall` instruction.
    pub fn return_to_program(&mut self, result: i64) {
        let context = &mut self.frame.context;
        context.set_call(&self.thread.call.get());
        context.set(REG_RAX, result as u64);
        context.set(REG_RCX, 0);
        context.set(REG_RIP, self.thread.stub.return_to.get());
        self.thread.stub.end_call();
    }

    /// Makes the thread continue at that instruction, as the kernel does to restart a call.
    pub fn undo_call(&mut self) {
        self.return_to_program(self.thread.call.get().number);
        self.frame.context.set(REG_RIP, self.thread.stub.return_to.get() - SYSCALL_BYTES);
    }
}
