//! The pager API's `start_pager`: memory whose missing pages come from other nodes. This crate only converts to Weft's
//! calls. `examples/first_touch.rs` is a whole program.

use std::sync::mpsc::{self, SyncSender};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

pub use rdma_transport::{Error, PAGE_SIZE, Result};
use weft::PagerNode;
pub use weft_paging::directory::{Owner as PageOwner, PageDirectory};
pub use weft_paging::sharing::HotPage;
pub use weft_paging::statistics::Snapshot as PagerStats;

/// Starts a pager over `len` bytes at `base`, as node `node_id` of `total_nodes`. The node must be in the coordinator's
/// cluster. The pager registers its endpoint there, and looks up its peers'.
///
/// Pagers with the same `len` and `total_nodes` share their pages: every read sees the last write. `WEFT_PAGER_SHARING`
/// selects another mode.
///
/// The memory must be whole anonymous pages that stay mapped while the pager runs. Peers read it.
///
/// # Errors
/// The coordinator does not answer or know the node, there is no secret, or this memory cannot be shared in that mode.
#[expect(clippy::not_unsafe_ptr_arg_deref, reason = "the pager API's programs call it without `unsafe`")]
pub fn start_pager(
    base: *mut u8,
    len: usize,
    node_id: u32,
    total_nodes: u32,
    coordinator_url: &str,
) -> Result<JoinHandle<Result<()>>> {
    let failed = |reason| Error::new("Failed to start pager", reason);
    // SAFETY: the caller keeps the memory mapped, as documented above.
    let node = unsafe { weft::start_pager(base, len, node_id, total_nodes, coordinator_url) }.map_err(failed)?;
    let (stop, stopped) = mpsc::sync_channel(1);
    let control =
        PagerControl { directory: Arc::clone(node.directory()), node: Arc::new(Mutex::new(Some(node))), stop };
    // The thread has a sender too, so the pager goes on when the program drops its handle.
    let own = control.clone();
    let run = move || {
        let _ = stopped.recv();
        let node = own.node.lock().unwrap_or_else(PoisonError::into_inner).take();
        node.map_or(Ok(()), PagerNode::stop).map_err(|reason| Error::new("Failed to stop pager", reason))
    };
    let thread = thread::Builder::new()
        .name(format!("pager-node{node_id}"))
        .spawn(run)
        .map_err(|error| failed(error.to_string()))?;
    Ok(JoinHandle { thread, control })
}

/// The pager's thread. As with a thread of the standard library, dropping the handle lets it go on.
pub struct JoinHandle<T> {
    thread: thread::JoinHandle<T>,
    control: PagerControl,
}

impl<T> JoinHandle<T> {
    /// Waits until the pager has ended, which it does only after [`PagerControl::stop`]. Peers are served until then.
    ///
    /// # Errors
    /// The thread panicked.
    pub fn join(self) -> Result<T> {
        self.thread.join().map_err(|_| Error::new("Failed to join pager", "its thread panicked"))
    }

    /// Whether the pager has ended.
    pub fn is_finished(&self) -> bool {
        self.thread.is_finished()
    }

    /// The running pager.
    pub fn control(&self) -> PagerControl {
        self.control.clone()
    }
}

impl<T> std::fmt::Debug for JoinHandle<T> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.thread.thread().fmt(formatter)
    }
}

/// A running pager, for any thread.
#[derive(Clone)]
pub struct PagerControl {
    directory: Arc<PageDirectory>,
    node: Arc<Mutex<Option<PagerNode>>>,
    stop: SyncSender<()>,
}

impl PagerControl {
    /// Which node owns each page. Its calls wait out an outage, and then panic. So does setting an owner that contradicts a
    /// coherent range.
    pub fn directory(&self) -> &PageDirectory {
        &self.directory
    }

    /// The faults so far, and how long they took; `None` once the pager has ended.
    pub fn stats(&self) -> Option<PagerStats> {
        self.node.lock().unwrap_or_else(PoisonError::into_inner).as_ref().map(PagerNode::statistics)
    }

    /// The pages with the most remote faults, descending; `None` once the pager has ended.
    pub fn hot_pages(&self) -> Option<Vec<HotPage>> {
        self.node.lock().unwrap_or_else(PoisonError::into_inner).as_ref().map(PagerNode::hot_pages)
    }

    /// The bytes that it has read by RDMA; `None` once the pager has ended.
    pub fn rdma_read_bytes(&self) -> Option<u64> {
        self.node.lock().unwrap_or_else(PoisonError::into_inner).as_ref().map(PagerNode::rdma_read_bytes)
    }

    /// Tells the pager to end. Pages that are here stay; touching one that was never fetched is then SIGBUS.
    pub fn stop(&self) {
        let _ = self.stop.try_send(());
    }
}
