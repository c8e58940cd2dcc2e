//! A thread that writes to regions.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;

use weft_page_io::{FetchError, IoOptions};
use weft_page_store::{SectorBuffer, Write};
use weft_sys::readiness::Waker;
use weft_sys::{clock, outage};

use crate::disk::DISK_FAILED;

/// How long a lender may refuse writes. One that is drained or replaced does so until the next layout arrives.
const REFUSAL_GRACE: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// How long a write took.
type Outcome = Result<Duration, Failure>;

pub struct Failure {
    pub region: usize,
    pub error: Option<FetchError>,
    /// Whether a lender was silent during the last attempt, or refused the connection.
    pub is_unreachable: bool,
}

#[derive(Default)]
pub struct Batch {
    pub write: Write,
    /// The memory that it reads.
    pub buffers: Vec<Arc<SectorBuffer>>,
    /// Whether a disk can take it, so that it need not wait for a lender that is unreachable.
    pub has_disk: bool,
}

/// Takes one batch at a time. The thread exits after this is dropped.
pub struct Writer {
    batches: SyncSender<Batch>,
    outcomes: Receiver<Outcome>,
}

impl Writer {
    pub fn start(options: &IoOptions, waker: Arc<Waker>) -> io::Result<Self> {
        let ((batches, queue), (done, outcomes), options) = (sync_channel(1), sync_channel(1), *options);
        let run = move || {
            while queue.recv().is_ok_and(|batch| done.send(perform(batch, &options, &queue)).is_ok()) {
                waker.wake();
            }
        };
        weft_page_io::spawn("weft-writeback", run).map_err(io::Error::other)?;
        Ok(Self { batches, outcomes })
    }

    pub fn submit(&self, batch: Batch) {
        assert!(self.batches.try_send(batch).is_ok(), "the thread is idle");
    }

    pub fn take_result(&self) -> Option<Outcome> {
        self.outcomes.try_recv().ok()
    }
}

fn perform(mut batch: Batch, options: &IoOptions, queue: &Receiver<Batch>) -> Outcome {
    let began = clock::now();
    let pause =
        || matches!(clock::asleep(RETRY_PAUSE, || queue.recv_timeout(RETRY_PAUSE)), Err(RecvTimeoutError::Timeout));
    // The region that is failing, and when its first attempt began.
    let mut failing = None;
    loop {
        let attempted = clock::now();
        let Err((region, errors)) = batch.write.perform(|| clock::now() + options.fault_deadline) else {
            return Ok(clock::since(began));
        };
        failing.take_if(|(earlier, _)| *earlier != region);
        let (_, since) = *failing.get_or_insert((region, attempted));
        let is_outage = outage::age().is_some_and(|age| age <= clock::since(attempted));
        let is_unreachable = is_outage || errors.iter().any(|error| error.code == "unreachable");
        let error = errors.into_iter().next();
        let is_final =
            (batch.has_disk && is_unreachable) || error.as_ref().is_some_and(|error| error.code == DISK_FAILED);
        let may_retry = clock::since(since) < REFUSAL_GRACE || outage::is_waited_out(options.outage_timeout);
        if is_final || !may_retry || !pause() {
            return Err(Failure { region, error, is_unreachable });
        }
    }
}
