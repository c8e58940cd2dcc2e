//! A thread that writes to lenders.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;

use weft_page_io::IoOptions;
use weft_sys::memory::Span;
use weft_sys::readiness::Waker;
use weft_sys::{clock, outage};

use super::regions::Sink;

/// How long a lender may refuse writes. One that is drained or replaced does so until the next layout arrives.
const REFUSAL_GRACE: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Content, each part with its offset in a region.
type Parts = Vec<(u64, Span)>;
/// How long a write took, or the region that has failed it and why.
type Outcome = Result<Duration, (usize, String)>;

#[derive(Default)]
pub struct Write {
    pub by_region: BTreeMap<usize, (Arc<Sink>, Parts)>,
    /// The memory of those parts.
    pub buffers: Vec<Arc<Vec<u8>>>,
}

/// Takes one write at a time. The thread exits after this is dropped.
pub struct Writer {
    writes: SyncSender<Write>,
    outcomes: Receiver<Outcome>,
}

impl Writer {
    pub fn start(options: &IoOptions, waker: Arc<Waker>) -> io::Result<Self> {
        let ((writes, queue), (done, outcomes), options) = (sync_channel(1), sync_channel(1), *options);
        let run = move || {
            while queue.recv().is_ok_and(|write| done.send(perform(write, &options, &queue)).is_ok()) {
                waker.wake();
            }
        };
        weft_page_io::spawn("weft-writeback", run).map_err(io::Error::other)?;
        Ok(Self { writes, outcomes })
    }

    pub fn submit(&self, write: Write) {
        assert!(self.writes.try_send(write).is_ok(), "the thread is idle");
    }

    pub fn take_result(&self) -> Option<Outcome> {
        self.outcomes.try_recv().ok()
    }
}

fn perform(write: Write, options: &IoOptions, queue: &Receiver<Write>) -> Outcome {
    let began = clock::now();
    let pause =
        || matches!(clock::asleep(RETRY_PAUSE, || queue.recv_timeout(RETRY_PAUSE)), Err(RecvTimeoutError::Timeout));
    for (&region, (sink, parts)) in &write.by_region {
        let began = clock::now();
        while let Err(errors) = sink.write(parts, clock::now() + options.fault_deadline) {
            let may_retry = clock::since(began) < REFUSAL_GRACE || outage::is_waited_out(options.outage_timeout);
            if !may_retry || !pause() {
                return Err((region, errors.first().map(ToString::to_string).unwrap_or_default()));
            }
        }
    }
    Ok(clock::since(began))
}
