//! One end of a reliable connection.
//!
//! ```text
//! reset ──► init ──► ready to receive ──► ready to send
//!   └────────┴──────────────┴──────────────────┴──► failed      (whatever is outstanding is flushed)
//! ```
//!
//! A transition must set exactly the attributes that the standard requires; providers refuse both missing and extra
//! ones. After a failure nothing more is sent: a queue pair is not repaired but replaced.

use std::ffi::c_int;
use std::sync::Arc;

use super::c_structures::*;
use super::completions::CompletionQueue;
use super::device::Domain;
use super::pinned_memory::MemoryRegion;
use crate::VerbsError;

/// How long to wait for the acknowledgement of a packet: 4.096 µs × 2¹⁴ = 67 ms, which the device at least doubles.
const TIMEOUT_EXPONENT: u8 = 14;
/// How often a packet is sent again before the peer counts as gone. With the time-out above this takes half a second to
/// four seconds, less than the shortest deadline. Seven must not be used: the kernel's software RoCE treats it as
/// infinite.
const RETRIES: u8 = 6;
/// How often a request is retried if the peer says that it is not ready. Seven would mean infinite.
const NOT_READY_RETRIES: u8 = 6;
/// How long such a peer asks to wait before a retry: 0.64 ms.
const NOT_READY_TIMER: u8 = 12;
/// Most routers that a packet may cross.
const HOPS_MAX: u8 = 64;
/// Mask for queue pair numbers and sequence numbers.
const NUMBER_MASK: u32 = 0xff_ffff;

/// The state of a queue pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueuePairState {
    /// Newly created.
    Reset,
    /// Has a port, and no peer yet.
    Init,
    /// Answers its peer.
    ReadyToReceive,
    /// Can send requests.
    ReadyToSend,
    /// Failed or closed.
    Failed,
}

/// The capacity of a queue pair.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// Most work requests posted and not completed.
    pub work: u32,
    /// Most bytes inside a work request; the provider may allow more.
    pub inline_bytes: u32,
    /// Whether it answers the peer's reads and writes, or only sends requests.
    pub answers: bool,
}

/// The other end, as it described itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Remote {
    /// Its queue pair's number, 24 bits.
    pub queue_pair: u32,
    /// Its first sequence number, 24 bits.
    pub sequence: u32,
    /// Its address (LID) in the subnet.
    pub lid: u16,
    /// Its global address (GID).
    pub gid: [u8; 16],
    /// Its path MTU, as the library's number.
    pub mtu: u32,
    /// Most reads that this side may have outstanding there.
    pub reads_in_max: u8,
    /// Most reads that it will have outstanding here.
    pub reads_out_max: u8,
}

/// The operation of a work request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// Copies bytes of the peer to this side.
    Read {
        /// Their address there.
        address: u64,
        /// The key for them.
        key: u32,
    },
    /// Copies bytes to the peer.
    Write {
        /// The target address there.
        address: u64,
        /// The key for it.
        key: u32,
        /// Start only when every earlier read is done; the network alone does not guarantee that order.
        after_reads: bool,
    },
}

/// A work request on part of this side's registered memory.
#[derive(Clone, Copy)]
pub struct Work<'a> {
    /// The caller's id for it.
    pub id: u64,
    /// The operation.
    pub verb: Verb,
    /// This side's memory.
    pub memory: &'a MemoryRegion,
    /// The offset of the part.
    pub offset: usize,
    /// Its length.
    pub length: usize,
}

/// A queue pair.
pub struct QueuePair {
    domain: Arc<Domain>,
    _completions: Arc<CompletionQueue>,
    qp: *mut ibv_qp,
    state: QueuePairState,
    sequence: u32,
    inline_bytes: usize,
}

// SAFETY: the queue pair is used through `&mut`, by one thread at a time, which is stricter than the library requires.
unsafe impl Send for QueuePair {}

impl QueuePair {
    /// A queue pair in state `Init`, whose first sequence number is `sequence`. Its work is reported to `completions`.
    ///
    /// # Errors
    /// The kernel's.
    pub fn new(
        domain: &Arc<Domain>,
        completions: &Arc<CompletionQueue>,
        bounds: Bounds,
        sequence: u32,
    ) -> Result<Self, VerbsError> {
        let mut wanted = ibv_qp_init_attr {
            qp_context: std::ptr::null_mut(),
            send_cq: completions.cq,
            recv_cq: completions.cq,
            srq: std::ptr::null_mut(),
            cap: ibv_qp_cap {
                max_send_wr: bounds.work,
                // Weft only reads and writes, and posts no receive.
                max_recv_wr: 1,
                max_send_sge: 1,
                max_recv_sge: 1,
                max_inline_data: bounds.inline_bytes,
            },
            qp_type: IBV_QPT_RC,
            sq_sig_all: 0,
        };
        let create = domain.device.library.table.create_qp;
        // SAFETY: domain, queue and attributes are live; the provider writes back the actual capacity.
        let mut qp = unsafe { create(domain.pd, &raw mut wanted) };
        if qp.is_null() && bounds.inline_bytes > 0 {
            // Some devices do not support inline data, and refuse the request instead of reducing it.
            wanted.cap.max_inline_data = 0;
            // SAFETY: as above.
            qp = unsafe { create(domain.pd, &raw mut wanted) };
        }
        if qp.is_null() {
            return Err(VerbsError::last("creating a queue pair"));
        }
        let mut made = Self {
            domain: Arc::clone(domain),
            _completions: Arc::clone(completions),
            qp,
            state: QueuePairState::Reset,
            sequence: sequence & NUMBER_MASK,
            inline_bytes: wanted.cap.max_inline_data as usize,
        };
        let mut attributes = ibv_qp_attr {
            qp_state: IBV_QPS_INIT,
            pkey_index: 0,
            port_num: domain.device.port().number,
            qp_access_flags: if bounds.answers {
                IBV_ACCESS_LOCAL_WRITE | IBV_ACCESS_REMOTE_READ | IBV_ACCESS_REMOTE_WRITE
            } else {
                IBV_ACCESS_LOCAL_WRITE
            },
            ..ibv_qp_attr::default()
        };
        made.modify(&mut attributes, MASK_INIT, "moving a queue pair to init")?;
        made.state = QueuePairState::Init;
        Ok(made)
    }

    /// Its number.
    pub fn number(&self) -> u32 {
        // SAFETY: live until dropped.
        unsafe { (*self.qp).qp_num }
    }

    /// Its first sequence number.
    pub fn sequence(&self) -> u32 {
        self.sequence
    }

    /// Its state.
    pub fn state(&self) -> QueuePairState {
        self.state
    }

    /// Connects it to `remote`; it can then send requests and answer them.
    ///
    /// # Errors
    /// `State` unless it is in `Init`; the kernel's error for an address that it cannot reach.
    pub fn connect(&mut self, remote: &Remote) -> Result<(), VerbsError> {
        if self.state != QueuePairState::Init {
            return Err(VerbsError::State(format!("a queue pair connects once, this one is {:?}", self.state)));
        }
        let port = *self.domain.device.port();
        let mut address = ibv_ah_attr { dlid: remote.lid, port_num: port.number, ..ibv_ah_attr::default() };
        // Within a subnet the LID is enough. Between subnets, and on ports that require it, packets are routed by the
        // global address.
        if port.needs_global_address || remote.lid == 0 || remote.gid[..8] != port.gid[..8] {
            address.is_global = 1;
            address.grh = ibv_global_route {
                dgid: AlignedGid(remote.gid),
                flow_label: 0,
                sgid_index: port.gid_index,
                hop_limit: HOPS_MAX,
                traffic_class: 0,
            };
        }
        let mut attributes = ibv_qp_attr {
            qp_state: IBV_QPS_RTR,
            path_mtu: port.mtu.min(remote.mtu.clamp(1, 5)),
            dest_qp_num: remote.queue_pair & NUMBER_MASK,
            rq_psn: remote.sequence & NUMBER_MASK,
            max_dest_rd_atomic: port.reads_in_max.min(remote.reads_out_max.max(1)),
            min_rnr_timer: NOT_READY_TIMER,
            ah_attr: address,
            ..ibv_qp_attr::default()
        };
        self.modify(&mut attributes, MASK_RTR, "moving a queue pair to ready-to-receive")?;
        self.state = QueuePairState::ReadyToReceive;
        let mut attributes = ibv_qp_attr {
            qp_state: IBV_QPS_RTS,
            sq_psn: self.sequence,
            timeout: TIMEOUT_EXPONENT,
            retry_cnt: RETRIES,
            rnr_retry: NOT_READY_RETRIES,
            max_rd_atomic: self.reads_out_max(remote),
            ..ibv_qp_attr::default()
        };
        self.modify(&mut attributes, MASK_RTS, "moving a queue pair to ready-to-send")?;
        self.state = QueuePairState::ReadyToSend;
        Ok(())
    }

    /// Most reads that this side may have outstanding at `remote`.
    pub fn reads_out_max(&self, remote: &Remote) -> u8 {
        self.domain.device.port().reads_out_max.min(remote.reads_in_max.max(1))
    }

    /// Posts a work request. Its completion is reported, and until then the device uses that part of the memory.
    ///
    /// # Errors
    /// `State` unless it is ready to send; `Memory` if the part exceeds the registration; the provider's error for a
    /// full queue.
    pub fn post(&mut self, work: &Work<'_>) -> Result<(), VerbsError> {
        if self.state != QueuePairState::ReadyToSend {
            return Err(VerbsError::State(format!("work was posted to a queue pair that is {:?}", self.state)));
        }
        let mut element = part(work.memory, work.offset, work.length)?;
        let (opcode, mut flags, remote_addr, rkey) = match work.verb {
            Verb::Read { address, key } => (IBV_WR_RDMA_READ, 0, address, key),
            Verb::Write { address, key, after_reads } => {
                (IBV_WR_RDMA_WRITE, if after_reads { IBV_SEND_FENCE } else { 0 }, address, key)
            }
        };
        flags |= IBV_SEND_SIGNALED;
        if opcode != IBV_WR_RDMA_READ && work.length <= self.inline_bytes {
            flags |= IBV_SEND_INLINE;
        }
        let mut request = ibv_send_wr {
            wr_id: work.id,
            next: std::ptr::null_mut(),
            sg_list: &raw mut element,
            num_sge: 1,
            opcode,
            send_flags: flags,
            imm_data: 0,
            remote_addr,
            rkey,
            unused: [0; 9],
        };
        let mut refused = std::ptr::null_mut();
        // SAFETY: the queue pair is live and its context's table filled in; request and element are only read during
        // the call. The part lies within memory that stays registered while `work.memory` exists, and the caller keeps
        // that until the work has completed or this queue pair is gone.
        let rc = unsafe {
            let post = (*(*self.qp).context).ops.post_send.expect("providers fill in post_send");
            post(self.qp, &raw mut request, &raw mut refused)
        };
        if rc == 0 { Ok(()) } else { Err(VerbsError::returned("posting work", rc)) }
    }

    /// Ends it: from now on it sends and receives nothing, and outstanding work is flushed. Calling it twice does
    /// nothing more.
    pub fn fail(&mut self) {
        if self.state != QueuePairState::Failed {
            let mut attributes = ibv_qp_attr { qp_state: IBV_QPS_ERR, ..ibv_qp_attr::default() };
            // If the device is gone, the call fails, and the queue pair has already ended.
            let _ = self.modify(&mut attributes, IBV_QP_STATE, "destroying a queue pair");
            self.state = QueuePairState::Failed;
        }
    }

    fn modify(&mut self, attributes: &mut ibv_qp_attr, mask: c_int, doing: &'static str) -> Result<(), VerbsError> {
        // SAFETY: the queue pair is live, and the attributes for the time of the call.
        let rc = unsafe { (self.domain.device.library.table.modify_qp)(self.qp, &raw mut *attributes, mask) };
        if rc == 0 { Ok(()) } else { Err(VerbsError::returned(doing, rc)) }
    }
}

impl Drop for QueuePair {
    fn drop(&mut self) {
        // SAFETY: created by us and destroyed once. When the call returns, the device no longer uses any of its memory.
        unsafe { (self.domain.device.library.table.destroy_qp)(self.qp) };
    }
}

fn part(memory: &MemoryRegion, offset: usize, length: usize) -> Result<ibv_sge, VerbsError> {
    let span = memory.span().part(offset, length).filter(|span| u32::try_from(span.len()).is_ok());
    let Some(span) = span else {
        return Err(VerbsError::Memory(format!(
            "bytes {offset}..{} are outside a registration of {} bytes",
            offset.saturating_add(length),
            memory.span().len()
        )));
    };
    Ok(ibv_sge {
        addr: span.base() as u64,
        length: u32::try_from(span.len()).expect("checked above"),
        lkey: memory.local_key(),
    })
}
