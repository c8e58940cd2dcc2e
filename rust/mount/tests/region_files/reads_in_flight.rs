//! A region's file keeps more reads in flight than there are threads to answer the kernel.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use weft_mount::RegionFile;
use weft_page_io::Reactor;
use weft_page_io::page_source::{Completion, PageChannel, PageRead, PageReply, PageSource};

const PAGE: usize = 4096;
const READS: usize = 64;
const THREADS: usize = 4;

/// A lender that replies only once it has all runs of all reads. Even pages hold their number, and odd pages are zero.
#[derive(Clone, Default)]
struct Lender(Arc<AtomicUsize>, Vec<PageRead>);

impl PageSource for Lender {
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

impl PageChannel for Lender {
    fn submit(&mut self, read: PageRead) {
        self.0.fetch_add(1, Ordering::Relaxed);
        self.1.push(read);
    }

    fn advance(&mut self, reactor: &mut Reactor, done: &mut Vec<Completion>) {
        if self.0.load(Ordering::Relaxed) < 2 * READS {
            return reactor.wake_at(reactor.now() + Duration::from_millis(1));
        }
        for PageRead { id, page, into, .. } in self.1.drain(..) {
            into.copy_from(&[page as u8; PAGE]);
            done.push((id, Ok(PageReply { pages: into, zero_map: page % 2, bytes: PAGE, home: "lender".into() })));
        }
    }
}

#[test]
fn reads_do_not_wait_for_each_other() {
    let file = Arc::new(
        RegionFile::new("r", (2 * READS * PAGE) as u64, Arc::new(Lender::default()), None, Duration::ZERO)
            .expect("file"),
    );
    let (next, (sender, receiver)) = (Arc::new(AtomicUsize::new(0)), mpsc::channel());
    for _ in 0..THREADS {
        let (file, next, sender) = (Arc::clone(&file), Arc::clone(&next), sender.clone());
        std::thread::spawn(move || {
            while let index @ 0..READS = next.fetch_add(1, Ordering::Relaxed) {
                let sender = sender.clone();
                // The last byte of an even page, and the first of the next.
                let done = move |read: std::io::Result<&[u8]>| drop(sender.send((index, read.map(<[u8]>::to_vec))));
                file.read(((2 * index + 1) * PAGE - 1) as u64, 2, Box::new(done));
            }
        });
    }
    for _ in 0..READS {
        let (index, read) = receiver.recv_timeout(Duration::from_secs(20)).expect("all reads are in flight together");
        assert_eq!(read.expect("read"), [2 * index as u8, 0]);
    }
}
