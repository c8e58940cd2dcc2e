//! `weft_start_pager` and `weft_join_pager`: memory of a C program whose missing pages come from other machines.
//!
//! The first is told where its peers are, and the second asks the coordinator. `start_pager` is the second for Rust.

use std::ffi::{c_char, c_int, c_void};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_pager::{Options, Pager, SharedRange, Sharing};
use weft_paging::directory::{Owner, PageDirectory};
use weft_paging::sharing::{HotPage, Mode};
use weft_paging::statistics::Snapshot;
use weft_sys::memory::Span;
use weft_transport::{ClaimedPages, NODES_MAX, RangeNetwork};

use crate::coordinator::Coordinator;
use crate::handles::fail_with;
use crate::peer_finder::{Member, PeerFinder};
use crate::peers::Peers;
use crate::range_record::{Application, Owners, RangeRecord, check_private_copies, read_mode};
use crate::{handle, status, text, variables};

/// How long the pager's threads have to end; a fault in progress ends by its own deadline.
const CLOSE_DEADLINE: Duration = Duration::from_secs(10);

/// What `weft_pager_owner` returns for a page without a known owner, and `weft_pager_set_owner` takes for it.
const UNKNOWN: i64 = -1;

/// A running pager. `stop` ends it.
pub struct PagerNode {
    finder: Option<PeerFinder>,
    pager: Arc<Pager>,
    directory: Arc<PageDirectory>,
    peers: Arc<Peers>,
    mode: Option<Mode>,
}

/// Starts a pager over `len` bytes of memory at `base`, as node `node_id` of `total_nodes`. The node must be in the
/// coordinator's cluster. Its address is registered there, and those of its peers are looked up.
///
/// ```no_run
/// # let (memory, size) = (std::ptr::null_mut(), 1 << 30);
/// // SAFETY: the guest's memory stays mapped until the pager has stopped.
/// let pager = unsafe { weft::start_pager(memory, size, 0, 2, "http://10.0.0.1:8080") }?;
/// // The guest runs.
/// pager.stop()?;
/// # Ok::<(), String>(())
/// ```
///
/// # Safety
///
/// The range must be anonymous memory that stays mapped until the pager is stopped.
pub unsafe fn start_pager(
    base: *mut u8,
    len: usize,
    node_id: u32,
    total_nodes: u32,
    coordinator_url: &str,
) -> Result<PagerNode, String> {
    // SAFETY: as the caller promises.
    PagerNode::join(unsafe { Span::from_raw(base, len) }, node_id, total_nodes, Some(coordinator_url))
}

impl PagerNode {
    /// Starts as a node of the coordinator's cluster. After an error nothing is left running.
    fn join(span: Span, node: u32, total_nodes: u32, url: Option<&str>) -> Result<Self, String> {
        if node >= total_nodes {
            return Err(format!("there is no node {node}: {total_nodes} nodes are numbered from 0"));
        }
        let (coordinator, mode) = (Arc::new(Coordinator::at(url, &variables::secret()?)?), read_mode(total_nodes)?);
        let mut started = Self::start(span, node, Some(&coordinator.cluster_id()?), coordinator.own_address(), mode)?;
        let found = started.register(&coordinator, total_nodes, mode);
        started.consult(Some(coordinator));
        match found {
            Ok(finder) => started.finder = Some(finder),
            Err(reason) => {
                started.stop()?;
                return Err(reason);
            }
        }
        Ok(started)
    }

    /// Registers with the coordinator, and joins the range.
    fn register(
        &self,
        coordinator: &Arc<Coordinator>,
        total_nodes: u32,
        mode: Option<Mode>,
    ) -> Result<PeerFinder, String> {
        let (peers, pager) = (Arc::clone(&self.peers), Arc::clone(&self.pager));
        let mut joining = None;
        if let Some(range) = self.pager.range().filter(|_| mode.is_some()) {
            let (size, incarnation) = (pager.span().len(), peers.endpoint.identity().incarnation);
            let application = Application::new(size, total_nodes, peers.node, incarnation, peers.endpoint.address())?;
            // First, because registering replaces the address of a running pager.
            application.check(coordinator, range)?;
            joining = Some((range, application));
        }
        peers.use_rdma()?;
        let member =
            Member { coordinator: Arc::clone(coordinator), total_nodes, peers, pager, registered: None, record: None };
        PeerFinder::start(member, || {
            joining.map(|(range, application)| RangeRecord::join(coordinator, range, &application)).transpose()
        })
    }

    fn start(
        span: Span,
        node: u32,
        cluster_id: Option<&str>,
        host: Option<IpAddr>,
        mode: Option<Mode>,
    ) -> Result<Self, String> {
        let options = Options::of_start_pager().map_err(|error| error.to_string())?;
        weft_pager::prepare_memory(span, mode).map_err(|error| error.to_string())?;
        let directory =
            ClaimedPages::directory_of(span).map_err(|error| format!("the memory cannot be served: {error}"))?;
        let peers = Arc::new(Peers::listen(node, cluster_id, host, Arc::clone(&directory))?);
        let network = Arc::new(RangeNetwork::new(peers.endpoint.server(), &peers.source));
        let pager = Pager::share(
            &format!("window-{node}"),
            span,
            Arc::clone(&directory),
            Some(Arc::clone(&peers.source) as Arc<_>),
            Some(Sharing { mode, node, network }),
            &options,
        )
        .map_err(|error| error.to_string())?;
        ClaimedPages::serve(peers.endpoint.server().store(), node, span, &peers.source, mode == Some(Mode::Coherent))
            .map_err(|refusal| refusal.to_string())?;
        Ok(Self { finder: None, pager: Arc::new(pager), directory, peers, mode })
    }

    /// Has the directory ask the range, and look up the peers that the program names.
    fn consult(&self, coordinator: Option<Arc<Coordinator>>) {
        let peers = Arc::downgrade(&self.peers);
        let find_peer = Box::new(move |node| {
            if let Some((peers, coordinator)) = peers.upgrade().zip(coordinator.as_ref()) {
                peers.expect(node, coordinator);
            }
        });
        self.directory.consult(Box::new(Owners { range: self.pager.range().map(SharedRange::patient), find_peer }));
    }

    /// The port at which peers read this memory.
    pub fn port(&self) -> u16 {
        self.peers.endpoint.address().port()
    }

    /// Which node owns each page.
    pub fn directory(&self) -> &Arc<PageDirectory> {
        &self.directory
    }

    /// The faults so far, and how long they took.
    pub fn statistics(&self) -> Snapshot {
        self.pager.statistics()
    }

    /// The pages of its shared range with the most remote faults, descending.
    pub fn hot_pages(&self) -> Vec<HotPage> {
        self.pager.range().map_or_else(Vec::new, SharedRange::hottest)
    }

    /// The bytes that it has read from peers by RDMA.
    pub fn rdma_read_bytes(&self) -> u64 {
        self.peers.rdma_read_bytes()
    }

    /// Ends the pager, and hands the pages that only it has to another. Pages that are here stay; touching one that was never fetched from its owner is then SIGBUS.
    pub fn stop(self) -> Result<(), String> {
        self.pager.fetch_scattered();
        // Meanwhile the finder still learns of nodes that are removed.
        let left = self.pager.range().map_or(Ok(()), |range| range.leave(|| true));
        drop(self.finder);
        ClaimedPages::withdraw(self.peers.endpoint.server().store(), self.peers.node);
        let closed = self.pager.close(Instant::now() + CLOSE_DEADLINE);
        self.peers.endpoint.close();
        left.and(closed).map_err(|error| error.to_string())
    }

    fn page(&self, page: u64) -> Result<u64, String> {
        let pages = self.directory.pages();
        if page < pages { Ok(page) } else { Err(format!("page {page} is outside a range of {pages} pages")) }
    }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn weft_start_pager(
    base: *mut c_void,
    size: usize,
    node_id: u32,
    cluster_id: *const c_char,
) -> *mut PagerNode {
    // SAFETY: the header requires the range to stay mapped until `weft_pager_stop`.
    let span = unsafe { Span::from_raw(base.cast(), size) };
    // SAFETY: a C string if it is not null, as the header requires.
    let cluster_id = unsafe { text(cluster_id) };
    handle(PagerNode::start(span, node_id, cluster_id.as_deref(), None, None).inspect(|started| started.consult(None)))
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn weft_join_pager(
    base: *mut c_void,
    size: usize,
    node_id: u32,
    total_nodes: u32,
    coordinator_url: *const c_char,
) -> *mut PagerNode {
    // SAFETY: the header requires the range to stay mapped until `weft_pager_stop`.
    let span = unsafe { Span::from_raw(base.cast(), size) };
    // SAFETY: a C string if it is not null, as the header requires.
    let url = unsafe { text(coordinator_url) };
    handle(PagerNode::join(span, node_id, total_nodes, url.as_deref()))
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn weft_pager_stop(pager: *mut PagerNode) -> c_int {
    if pager.is_null() {
        return fail_with("the handle is null", -1);
    }
    // SAFETY: made by `Box::into_raw` in `weft_start_pager`, and stopped once.
    status(unsafe { Box::from_raw(pager) }.stop())
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn weft_pager_port(pager: *mut PagerNode) -> c_int {
    c_int::from(with!(pager, -1).port())
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn weft_pager_set_peer(
    pager: *mut PagerNode,
    node_id: u32,
    ip: *const c_char,
    port: c_int,
) -> c_int {
    let pager = with!(pager, -1);
    if pager.mode.is_none()
        && let Err(reason) = check_private_copies()
    {
        return fail_with(reason, -1);
    }
    // SAFETY: a C string if it is not null, as the header requires.
    let Some(text) = (unsafe { text(ip) }) else { return fail_with("the address is null", -1) };
    match (text.parse::<IpAddr>(), u16::try_from(port)) {
        (Ok(host), Ok(port)) if node_id < NODES_MAX => {
            pager.peers.set_route(node_id, (SocketAddr::new(host, port), None));
            0
        }
        _ => fail_with(
            format!("node {node_id} at {text}:{port}: the number must be below {NODES_MAX}, the host an IP address"),
            -1,
        ),
    }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn weft_pager_owner(pager: *mut PagerNode, page: u64) -> i64 {
    let pager = with!(pager, UNKNOWN - 1);
    let owner_of = |page| match pager.pager.range().filter(|_| !pager.directory.is_set(page)) {
        Some(range) => range.get_owner(page).map_err(|error| error.to_string()),
        None => Ok(pager.directory.entry(page)),
    };
    match pager.page(page).and_then(owner_of) {
        Ok(Owner::Unknown) => UNKNOWN,
        Ok(Owner::Local) => i64::from(pager.peers.node),
        Ok(Owner::Remote(node)) => i64::from(node),
        Err(reason) => fail_with(reason, UNKNOWN - 1),
    }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn weft_pager_set_owner(pager: *mut PagerNode, page: u64, node_id: i64) -> c_int {
    let pager = with!(pager, -1);
    let owner = match u32::try_from(node_id) {
        _ if node_id == UNKNOWN => Owner::Unknown,
        Ok(node) if node == pager.peers.node => Owner::Local,
        Ok(node) if node < NODES_MAX => Owner::Remote(node),
        _ => return fail_with(format!("node_id must be below {NODES_MAX}, not {node_id}"), -1),
    };
    status(pager.page(page).and_then(|page| match pager.pager.range().filter(|range| range.mode() == Mode::Coherent) {
        Some(range) => range.confirm_owner(page, owner).map(drop).map_err(|error| error.to_string()),
        None => {
            pager.directory.set_owner(page, owner);
            Ok(())
        }
    }))
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn weft_pager_faults(pager: *mut PagerNode, local: *mut u64, remote: *mut u64) -> c_int {
    let statistics = with!(pager, -1).pager.statistics();
    for (into, count) in [(local, statistics.local_faults), (remote, statistics.remote_faults)] {
        if !into.is_null() {
            // SAFETY: not null, and space for a number as the header requires.
            unsafe { into.write(count) };
        }
    }
    0
}
