//! Moves pieces whose local memory is a GPU's through pinned buffers.
//!
//! ```text
//! read:   lane ──► buffer ──► GPU, then the piece is done
//! write:  GPU ──► buffer ──► lane
//! ```
//!
//! The lanes see only host memory, so every transport carries such pieces. While one piece is copied, others are on
//! their way, which overlaps both steps. At most [`BUFFERS_MAX`] pieces have a buffer; the others wait for one. Between
//! GPUs of one machine, a lane takes GPU memory directly, and needs none of this.
//!
//! A tensor may still be in use by a kernel when a transfer begins. The command that would begin it is kept until that
//! work is done, so this thread never waits for a computation.

use std::sync::Arc;
use std::time::{Duration, Instant};

use smallvec::SmallVec;
use weft_cuda::{Copying, CudaError, Staged};
use weft_sys::clock;

use crate::Failure;
use crate::link::work_queue::QueuedPiece;
use crate::piece::{Direction, StagedPiece};
use crate::progress::tag_matching::Action;
use crate::progress::{Command, CopiedPiece, Core, GpuStaging};
use crate::transfer_handle::{Status, Transfer};

/// Enough for full lanes to one peer and copies beside them; 32 MiB of pinned memory.
const BUFFERS_MAX: usize = 16;
/// How often to check whether a copy has ended. On an idle GPU, copying a piece takes a tenth of this.
const LOOK_EVERY: Duration = Duration::from_millis(1);
/// How long to check without a pause first, because most copies end within this time.
const SPIN: Duration = Duration::from_micros(300);

impl Core {
    /// Gives waiting pieces the free buffers. Returns whether there were any.
    pub fn stage_waiting(&mut self) -> bool {
        let mut staged = false;
        self.gpu.buffers.retain(|buffer| Arc::strong_count(buffer) > 1);
        while self.gpu.buffers.len() < BUFFERS_MAX
            && let Some((link, entry)) = self.gpu.waiting.pop_front()
        {
            let job = entry.job;
            staged = true;
            if self.jobs.contains_key(&job)
                && let Err(error) = self.stage(link, entry)
            {
                self.fail(job, Status::Failed(gpu_failed(&error)));
            }
        }
        staged
    }

    fn stage(&mut self, link: u64, mut entry: QueuedPiece) -> Result<(), CudaError> {
        let buffer = Staged::take()?;
        self.gpu.buffers.push(Arc::clone(&buffer));
        let length = usize::try_from(entry.piece.length).expect("a piece fits one request");
        let space = buffer.space().part(0, length).expect("a piece fits one buffer");
        let memory = std::mem::replace(&mut entry.piece.spans, SmallVec::from([space]));
        if entry.direction == Direction::Write {
            let copying = buffer.gather(&memory)?;
            entry.staged = Some(Box::new(StagedPiece { buffer, memory }));
            self.copy(link, entry, copying);
        } else {
            entry.staged = Some(Box::new(StagedPiece { buffer, memory }));
            self.submit_staged(link, entry);
        }
        Ok(())
    }

    fn copy(&mut self, link: u64, entry: QueuedPiece, copying: Copying) {
        self.gpu.since = Some(clock::now());
        self.gpu.copied.push(CopiedPiece { link, entry, copying });
    }

    fn submit_staged(&mut self, link: u64, entry: QueuedPiece) {
        if let Some(state) = self.links.get_mut(&link) {
            state.queue.push_back(entry);
            self.busy.insert(link);
        }
    }

    /// The bytes of a piece have moved. A read into a GPU's memory is done once they are copied there.
    pub fn piece_moved(&mut self, link: u64, entry: QueuedPiece) {
        let job = entry.job;
        let staged = entry.staged.as_ref().filter(|_| entry.direction == Direction::Read);
        match staged.map(|staged| staged.buffer.scatter(&staged.memory)) {
            Some(Ok(copying)) => self.copy(link, entry, copying),
            Some(Err(error)) => self.fail(job, Status::Failed(gpu_failed(&error))),
            None => {
                drop(entry);
                self.piece_done(job);
            }
        }
    }

    /// Continues with pieces whose copies are done, and with commands whose memory is free. Returns whether any did.
    pub fn advance_gpu(&mut self) -> bool {
        let mut moved = false;
        let mut index = 0;
        while let Some(piece) = self.gpu.copied.get_mut(index) {
            let done = match piece.copying.is_done() {
                Ok(false) => {
                    index += 1;
                    continue;
                }
                done => done,
            };
            let CopiedPiece { link, entry, .. } = self.gpu.copied.swap_remove(index);
            moved = true;
            match done {
                Err(error) => {
                    let job = entry.job;
                    drop(entry);
                    self.fail(job, Status::Failed(gpu_failed(&error)));
                }
                Ok(_) if entry.direction == Direction::Write => self.submit_staged(link, entry),
                Ok(_) => {
                    let job = entry.job;
                    drop(entry);
                    self.piece_done(job);
                }
            }
            // Ending a job may have removed other copies.
            index = 0;
        }
        moved |= !self.gpu.waiting.is_empty() && self.stage_waiting();
        for command in std::mem::take(&mut self.kept) {
            if self.is_ready(&command) {
                self.handle(command);
                moved = true;
            } else {
                self.kept.push(command);
            }
        }
        moved
    }

    /// Removes a job's pieces. When this returns, no GPU copies to or from their memory.
    pub fn forget_copies(&mut self, job: u64) {
        self.gpu.waiting.retain(|(_, entry)| entry.job != job);
        // Dropping a copy waits for it.
        self.gpu.copied.retain(|piece| piece.entry.job != job);
    }

    /// Keeps a command whose memory a GPU still works on. Returns it if it can be carried out now.
    pub fn keep_until_ready(&mut self, command: Command) -> Option<Command> {
        if self.is_ready(&command) {
            return Some(command);
        }
        if let Some(transfer) = begun_by(&command) {
            let transfer = Arc::clone(transfer);
            self.watch(&transfer);
        }
        self.kept.push(command);
        None
    }

    /// Ends a transfer whose command is kept. Returns whether there is one.
    pub fn end_kept(&mut self, id: u64, status: &Status) -> bool {
        // A receive is ended by the thread that takes it out of its table.
        let kept = self.kept.iter().filter(|command| !matches!(command, Command::Receive(..)));
        let Some(transfer) = kept.filter_map(begun_by).find(|transfer| transfer.id() == id) else { return false };
        transfer.end(status.clone())
    }

    /// Ends the reads and writes over one link that wait for a GPU.
    pub fn end_kept_of(&mut self, link: u64, failure: &Failure) {
        for command in &self.kept {
            if let Command::Move { transfer, link: its, .. } = command
                && its.number == link
            {
                transfer.end(Status::Failed(failure.clone()));
            }
        }
    }

    fn is_ready(&self, command: &Command) -> bool {
        if begun_by(command).is_none_or(|transfer| transfer.has_ended()) {
            return true;
        }
        match command {
            Command::Move { pieces, .. } => pieces.iter().all(|piece| weft_cuda::is_ready(&piece.spans)),
            Command::Act(Action::Move(send, _)) => weft_cuda::is_ready(&[send.span]),
            Command::Receive(transfer, _) => {
                let receive = self.matching.find_receive(transfer.id());
                let memory = receive.and_then(|receive| self.memory.reachable(receive.buffer));
                memory.is_none_or(|memory| weft_cuda::is_ready(&[memory.span]))
            }
            _ => true,
        }
    }
}

/// The transfer that a command begins to move.
fn begun_by(command: &Command) -> Option<&Arc<Transfer>> {
    match command {
        Command::Move { transfer, .. } | Command::Receive(transfer, _) => Some(transfer),
        Command::Act(Action::Move(send, _)) => Some(&send.transfer),
        _ => None,
    }
}

fn gpu_failed(error: &CudaError) -> Failure {
    Failure::new("internal", "", error.to_string())
}

impl GpuStaging {
    /// When to check again; `None` if nothing is in progress. `is_kept` says that a command waits for a GPU.
    pub fn next_check(&self, now: Instant, is_kept: bool) -> Option<Instant> {
        let spins = !self.copied.is_empty() && self.since.is_some_and(|since| now.duration_since(since) < SPIN);
        let is_busy = !self.copied.is_empty() || is_kept;
        is_busy.then(|| if spins { now } else { now + LOOK_EVERY })
    }
}
