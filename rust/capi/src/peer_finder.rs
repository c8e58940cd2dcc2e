//! Looks up the addresses of a pager's peers, so that no page fault waits for the coordinator. Also keeps this node's
//! record up to date, and reports its faults.

use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use weft_pager::Pager;

use crate::coordinator::{Coordinator, Faults, HotPage, Route};
use crate::peers::Peers;
use crate::range_record::RangeRecord;

/// The pause grows while peers are missing. The longest one applies once all are known, since peers may move, and a node
/// that is silent for ten seconds counts as suspect.
const PAUSE_FIRST: Duration = Duration::from_millis(100);
const PAUSE_LONGEST: Duration = Duration::from_secs(3);

/// The node that the coordinator knows.
pub struct Member {
    pub coordinator: Arc<Coordinator>,
    pub total_nodes: u32,
    pub peers: Arc<Peers>,
    pub pager: Arc<Pager>,
    /// The route to this node that the coordinator was last told.
    pub registered: Option<Route>,
    /// Its entry in a shared range.
    pub record: Option<RangeRecord>,
}

impl Member {
    /// Registers this node if its route has changed, and asks for the others'. Returns whether all peers are known.
    fn find(&mut self) -> Result<bool, String> {
        let own = self.peers.own_route();
        if self.registered != Some(own) {
            self.coordinator.register(self.peers.node, own)?;
            self.registered = Some(own);
        }
        let found = self.peers.learn(&self.coordinator)?;
        self.record.iter().try_for_each(|record| record.range.refresh(record))?;
        Ok(found + 1 >= self.total_nodes)
    }

    /// Reports the faults. What if that fails? The next report has them too. Returns false if another process runs as
    /// this node.
    fn beat(&self) -> bool {
        let seen = self.pager.statistics();
        let faults = Faults {
            local_faults: seen.local_faults,
            remote_faults: seen.remote_faults,
            remote_fault_us_sum: seen.remote.counted().iter().map(|(took_us, count)| took_us * count).sum(),
        };
        let hottest = self.record.iter().flat_map(|record| {
            record.range.hottest().into_iter().map(|hot| HotPage {
                range_id: record.range_id.clone(),
                page: hot.page,
                remote_faults: hot.remote_faults,
                owner_changes: hot.owner_changes,
                owner: hot.owner,
            })
        });
        self.coordinator.beat(self.peers.node, self.peers.endpoint.identity().incarnation, faults, hottest.collect())
    }
}

/// A thread that asks and reports until it is dropped.
pub struct PeerFinder {
    stop: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl PeerFinder {
    /// Registers, asks once, calls `join`, and then asks in the background. Fails if the coordinator does not answer the first
    /// time.
    pub fn start(
        mut member: Member,
        join: impl FnOnce() -> Result<Option<RangeRecord>, String>,
    ) -> Result<Self, String> {
        // First, because the heartbeat of a new process removes the RDMA half of its node's record.
        let mut reports = member.beat();
        member.find()?;
        member.record = join()?;
        let (stop, stopped) = mpsc::channel::<()>();
        let name = format!("weft-peers-{}", member.peers.node);
        let look = move || {
            let mut pause = PAUSE_FIRST;
            while let Err(RecvTimeoutError::Timeout) = stopped.recv_timeout(pause) {
                // A coordinator that is away is asked again; the known addresses stay.
                pause = if member.find().unwrap_or(false) { PAUSE_LONGEST } else { (pause * 2).min(PAUSE_LONGEST) };
                reports = reports && member.beat();
            }
            if reports {
                member.beat();
            }
        };
        let thread =
            thread::Builder::new().name(name).spawn(look).map_err(|error| format!("cannot start a thread: {error}"))?;
        Ok(Self { stop: Some(stop), thread: Some(thread) })
    }
}

impl Drop for PeerFinder {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
