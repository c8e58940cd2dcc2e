//! Ending a region's file also stops a write that already waits for a lost lender.

use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use weft_mount::RegionFile;
use weft_page_io::page_source::{Completion, PageChannel, PageRead, PageSink, PageSource};
use weft_page_io::{FetchError, Reactor};
use weft_sys::memory::{PAGE_BYTES, Span};

/// A third of the time for which a write is repeated.
const DEADLINE: Duration = Duration::from_secs(20);

/// A lender that is gone. It reports each attempt to write.
#[derive(Clone)]
struct Lost(mpsc::Sender<()>);

impl PageSource for Lost {
    fn channel(&self) -> Box<dyn PageChannel> {
        Box::new(self.clone())
    }

    fn home(&self, _page: u64) -> Arc<str> {
        "lender".into()
    }

    fn run_at(&self, _page: u64) -> u32 {
        1
    }
}

impl PageChannel for Lost {
    fn submit(&mut self, _read: PageRead) {}

    fn advance(&mut self, _reactor: &mut Reactor, _done: &mut Vec<Completion>) {}
}

impl PageSink for Lost {
    fn write(&mut self, _writes: &[(u64, Span)], deadline: Instant) -> Result<(), Vec<FetchError>> {
        self.commit(deadline)
    }

    fn write_unflushed(&mut self, _writes: &[(u64, Span)], deadline: Instant) -> Result<(), Vec<FetchError>> {
        self.commit(deadline)
    }

    fn commit(&mut self, _deadline: Instant) -> Result<(), Vec<FetchError>> {
        let _ = self.0.send(());
        Err(vec![FetchError { node: "lender".into(), code: "timed_out", detail: "it is gone".into(), temporary: true }])
    }
}

#[test]
fn write_that_is_being_repeated_fails_when_the_file_ends() {
    let ((attempted, attempts), (written, result)) = (mpsc::channel(), mpsc::channel());
    let lender = Lost(attempted);
    let file =
        RegionFile::new("r", PAGE_BYTES as u64, Arc::new(lender.clone()), Some(Box::new(lender)), Duration::ZERO)
            .expect("file");
    file.write(0, &[1; PAGE_BYTES], Box::new(move |outcome| drop(written.send(outcome))));
    for _ in 0..3 {
        attempts.recv_timeout(DEADLINE).expect("the write is repeated");
    }
    file.end();
    assert!(result.recv_timeout(DEADLINE).expect("the write does not wait any longer").is_err());
}
