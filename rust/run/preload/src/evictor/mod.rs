//! The eviction thread of each paged process, which removes the pages that the pager names. It decides nothing.
//!
//! It has its own table of descriptors, which the program can neither close nor inherit. That table keeps the
//! userfaultfd open, so evicted pages never read as zeros, and the lifeline, so the kernel kills the process if the
//! pager dies.

pub mod joining;
mod purging;
mod removal;

use std::io;
use std::sync::Arc;
use std::time::Duration;

pub use joining::Origin;
use weft_run_protocol::{DECLINED, Order, Report, Request};
use weft_sys::lost_memory::EmptyFile;
use weft_sys::memory::PAGE_BYTES;

use crate::job::state::{Access, Membership, Phase, Process, STATE, job};
use crate::runtime::threads::{self, Promise, Stack, Thread};
use crate::runtime::{obstacles, own_mappings};
use joining::{Link, Welcome};
use purging::Purger;
use removal::Remover;

/// How long the eviction thread waits for the program's changes. One may itself wait for a page, and so for an
/// eviction.
const LOCK_TIMEOUT: Duration = Duration::from_millis(5);

/// Starts the eviction thread, and waits until it has joined the job. Returns whether the job is paged, or why this
/// process cannot be.
pub fn start(process: &mut Process, origin: Origin<'_>) -> Result<bool, String> {
    let _limit = obstacles::RaisedFileLimit::new()?;
    let started = start_thread(process, origin).or_else(|error| match origin {
        Origin::New => Err(io::Error::other(format!("cannot start a thread: {error}"))),
        // Its faults must be served, even if nothing can be evicted from it.
        _ => Ok(threads::outside_gate(|| Link::join(origin, false)?.leave_open(process.phase == Phase::Evicted))),
    });
    let (membership, is_paging) = started.and_then(|joined| joined).map_err(|error| obstacles::explain(&error))?;
    process.membership = Some(membership);
    Ok(is_paging)
}

type Joined = io::Result<(Membership, bool)>;

fn start_thread(process: &mut Process, origin: Origin<'_>) -> io::Result<Joined> {
    let new_stack = || Stack::new(job().thread_local_bytes);
    let stacks = process.stacks.map_or_else(|| io::Result::Ok([new_stack()?, new_stack()?]), Ok)?;
    let ([stack, purger_stack], result) = (*process.stacks.insert(stacks), Promise::new());
    let promised = Arc::clone(&result);
    // SAFETY: the thread uses the borrowed connection only before it sends its result.
    let origin = unsafe { std::mem::transmute::<Origin<'_>, Origin<'static>>(origin) };
    let thread = Thread::start(c"weft-eviction", stack, move || match Link::join(origin, true) {
        Ok(link) => {
            let remover = Remover::new(&link);
            promised.set(Ok((link.membership, link.is_paging)));
            if let Err(error) = obey(&link, remover, purger_stack) {
                obstacles::kill(&format!("the program is killed, because it has lost its pager: {error}"));
            }
        }
        Err(error) => promised.set(Err(error)),
    })?;
    // Like a page fault, this waits as long as the pager exists.
    let joined = result.take(Duration::MAX).expect("the eviction thread sends its result");
    if joined.is_ok() {
        process.evictor = Some(thread)
    } else {
        thread.join()
    }
    Ok(joined)
}

/// Ends the eviction thread, and returns whether there was one. The pager still serves this process's faults.
pub fn dismiss() -> bool {
    let access = STATE.job.get().filter(|job| job.is_owner()).and_then(|_| Access::shared());
    let take = |process: &mut Process| Some((process.evictor.take()?, process.membership.is_none()));
    let Some((evictor, has_left)) = access.and_then(|access| access.process(take)) else { return false };
    let _signals = threads::BlockedSignals::new();
    threads::as_ours(|| {
        while !has_left && job().call(Request::DismissEvictor) == DECLINED {
            std::thread::sleep(LOCK_TIMEOUT);
        }
        evictor.join();
    });
    true
}

/// Ends the eviction thread with the program's last thread. The exit handlers still run, so the program's table takes
/// over its descriptors.
pub fn dismiss_for_exit() {
    let Some(access) = dismiss().then(Access::shared).flatten() else { return };
    access.process(|process| {
        let Some(membership) = process.membership.filter(|_| process.phase == Phase::Evicted) else { return };
        let _limit = obstacles::RaisedFileLimit::to_maximum();
        let join = |welcome| {
            threads::outside_gate(|| Link::join(Origin::Known(&welcome, membership), false)?.leave_open(true))
        };
        if let Err(error) = Welcome::request_as_known().and_then(join) {
            obstacles::stop(&format!("its exit handlers could not be paged: {}", obstacles::explain(&error)));
        }
    });
}

/// Returns `false` if the program is changing its mappings, or is about to dismiss this thread.
fn try_leave(link: &Link) -> bool {
    let Some(guard) = STATE.barrier.try_close(LOCK_TIMEOUT) else { return false };
    let mut process = STATE.process(&guard);
    if process.evictor.is_none() {
        return false;
    }
    process.leave_job();
    link.leave();
    true
}

fn obey(link: &Link, mut remover: Remover<'_>, purger_stack: Stack) -> io::Result<()> {
    // The purger may wait for the guard, so it is dropped later.
    let (mut purger, mut guard) = (None, None);
    loop {
        match link.connection.receive()?.0 {
            Order::StartPaging => STATE.process(&STATE.barrier.enter()).start_paging(),
            Order::Lock { evictors, blocks } => {
                remover.resize(evictors, blocks);
                purger.get_or_insert_with(|| Purger::start(purger_stack));
                guard = STATE.barrier.try_close(LOCK_TIMEOUT);
                if let Some(mut process) =
                    guard.as_ref().map(|it| STATE.process(it)).filter(|it| it.phase == Phase::Registered)
                {
                    process.phase = Phase::Evicted;
                    process.advise_forks(0..u64::MAX, libc::MADV_DONTFORK);
                }
                link.connection.send(if guard.is_some() { Report::Locked } else { Report::Busy }, &[])?;
            }
            Order::Prepare(batch) => link.connection.send(remover.prepare(&batch), &[])?,
            Order::Remove(batch) => link.connection.send(remover.remove(&batch)?, &[])?,
            Order::Unlock => {
                remover.end_round()?;
                guard.take();
            }
            Order::Poison { address } => {
                EmptyFile::new()?.cover(own_mappings::span(&(address..address + PAGE_BYTES as u64)))?;
                link.uffd.wake(address, PAGE_BYTES)?;
            }
            Order::Exit => return Ok(()),
            Order::Leave if try_leave(link) => return Ok(()),
            Order::Leave => link.connection.send(Report::Busy, &[])?,
            _ => return Err(io::ErrorKind::InvalidData.into()),
        }
    }
}
