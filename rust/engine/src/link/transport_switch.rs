//! Switches a link between transports, and reports which one carries its bytes.
//!
//! Python chooses the transport, from what both ends registered (`weft.dataplane.transport_selection`). Here a link
//! switches to it, and falls back when it fails. What if a transport breaks during transfers? They are repeated over
//! TCP, which always stays available, and the reason is kept for status reports.

use std::sync::Arc;
use std::time::Instant;

use weft_sys::lock::MutexExt;
use weft_transport::{Driven, TransportError};
use weft_verbs::{EndpointRecord, Lender, Rail, RdmaDialer};

use crate::byte_counts::{TRANSPORTS, reason};
use crate::calls::caller_lane::OpenLane;
use crate::ipc::IpcTransport;
use crate::link::rdma::Rdma;
use crate::link::status::{Facts, LinkStatus};
use crate::link::tcpx::{NOT_SELECTED, PluginTransport, Tcpx};
use crate::link::{CALLER_LANES_MAX, FastTransport, Link};
use crate::progress::Command;
use crate::{Endpoint, Failure};

impl Endpoint {
    /// Chooses for callers that do not: IPC to a local peer, otherwise a queue pair, otherwise TCP; or `tcpx`, if that
    /// was selected.
    pub(crate) fn choose_transport(&self, link: &Arc<Link>, deadline: Instant) {
        let facts = self.facts(link);
        let near = facts.same_machine && facts.same_user && facts.answers_there;
        if !(near && self.use_transport(link, "ipc", None, deadline).is_ok()) && self.rdma().is_some() {
            // If this fails, everything works over TCP, and the link's status says why.
            let _ = self.use_transport(link, "rdma", None, deadline);
        }
        if self.router.tcpx.get().is_some() {
            let _ = self.use_transport(link, "tcpx", None, deadline);
        }
    }

    /// What this process and the link's peer learned about each other.
    pub fn facts(&self, link: &Link) -> Facts {
        let (ours, theirs) = (self.router.greeting(), &link.greeting);
        Facts {
            same_machine: !ours.machine.is_empty() && ours.machine == theirs.machine,
            same_user: ours.user == theirs.user,
            answers_here: self.owner.is_some() || (self.watch.is_some() && self.server.address().port() == 0),
            answers_there: !theirs.socket.is_empty(),
        }
    }

    /// Switches a link to another transport, one of [`TRANSPORTS`]. Transfers in progress complete over the old one. If
    /// no lane connects, the link stays as it was. `expected` is the peer's known RDMA record.
    ///
    /// # Errors
    /// Why the transport is not available; for "tcp", that this incarnation of the peer no longer answers.
    pub fn use_transport(
        &self,
        link: &Arc<Link>,
        transport: &str,
        expected: Option<EndpointRecord>,
        deadline: Instant,
    ) -> Result<(), Failure> {
        self.check_open()?;
        let unsupported = |detail: &str| Failure::new("not_supported", &link.peer.name, detail);
        if self.identity.speaks_tls() && matches!(transport, "rdma" | "tcpx") {
            return Err(unsupported(&format!("this process uses TLS, and {transport} does not encrypt")));
        }
        let (connect, identity) = (self.connect.clone(), Arc::clone(&self.identity));
        let (address, peer) = (link.address, link.peer.clone());
        let fast_transport: Arc<dyn FastTransport> = match transport {
            "tcp" => {
                let taken = link.switch_to_tcp(deadline).map_err(|error| Failure::of(&error));
                self.mailbox.put(Command::TransportChanged(link.number));
                return taken;
            }
            "ipc" => {
                let watch =
                    self.watch.as_ref().ok_or_else(|| unsupported("this endpoint does not use same-host IPC"))?;
                Arc::new(IpcTransport::new(link.greeting.socket.clone(), peer, self.now_ms, Arc::clone(watch)))
            }
            "rdma" => {
                let rdma = self.rdma().ok_or_else(|| unsupported("this endpoint uses no RDMA device"))?;
                Arc::new(RdmaDialer::new(&rdma.rail, address, peer, identity, connect, expected))
            }
            "tcpx" => Arc::new(PluginTransport::new(self, link)),
            other => {
                let names = TRANSPORTS.join(", ");
                return Err(Failure::argument(format!("the transport must be one of {names}, not {other:?}")));
            }
        };
        link.switch_to(fast_transport, deadline)
            .map_err(|error| Failure { detail: reason(&error), ..Failure::of(&error) })?;
        self.mailbox.put(Command::TransportChanged(link.number));
        Ok(())
    }

    /// Selects `tcpx` for new links, and loads the plugin that the environment names. Without a usable one, those links
    /// use only TCP, and [`Endpoint::net_plugin`] says why. Calling it twice does nothing more.
    pub fn use_net_plugin(&self) {
        self.router.tcpx.get_or_init(|| Arc::new(Tcpx::load(Arc::clone(&self.identity), Arc::downgrade(&self.server))));
    }

    /// Describes the network plugin in use.
    ///
    /// # Errors
    /// Why there is none.
    pub fn net_plugin(&self) -> Result<String, String> {
        Ok(self.router.tcpx.get().ok_or(NOT_SELECTED)?.driver()?.plugin().to_string())
    }

    /// Starts using an RDMA device, for transports selected from now on and for peers that ask. Returns the record to
    /// publish. Does nothing if a device is in use, even another one: drop that first.
    ///
    /// # Errors
    /// `not_supported` if the device lends nothing, or under TLS, which RDMA would bypass.
    pub fn use_rdma(&self, rail: &Arc<Rail>) -> Result<EndpointRecord, Failure> {
        self.check_open()?;
        if self.identity.speaks_tls() {
            let detail = "this process requires TLS, and RDMA does not encrypt".to_owned();
            return Err(Failure::new("not_supported", &self.identity.name, detail));
        }
        let mut rdma = self.rdma.lock_unpoisoned();
        if let Some(rdma) = rdma.as_ref() {
            let record = rdma.lender.as_ref().map(Lender::record);
            return record.ok_or_else(|| Failure::argument("this endpoint uses RDMA only as a client"));
        }
        let lender = Lender::start(rail, &self.server, self.now_ms)
            .map_err(|error| Failure::new("not_supported", &self.identity.name, error.to_string()))?;
        let record = lender.record();
        *rdma = Some(Arc::new(Rdma { rail: Arc::clone(rail), lender: Some(lender) }));
        Ok(record)
    }

    /// Starts using an RDMA device for links made from now on, without lending memory through it. Calling it twice does
    /// nothing more.
    pub fn call_by_rdma(&self, rail: &Arc<Rail>) {
        let mut rdma = self.rdma.lock_unpoisoned();
        rdma.get_or_insert_with(|| Arc::new(Rdma { rail: Arc::clone(rail), lender: None }));
    }

    /// Stops using the device: peers' queue pairs end here, and links that used one continue over TCP without failing a
    /// transfer. Returns whether there was a device.
    pub fn drop_rdma(&self) -> bool {
        let Some(rdma) = self.rdma.lock_unpoisoned().take() else { return false };
        let links: Vec<_> = self.links.lock_unpoisoned().values().cloned().collect();
        for link in links.iter().filter(|link| link.wanted() == "rdma") {
            link.set_fast_transport(None);
            self.mailbox.put(Command::TransportChanged(link.number));
        }
        if let Some(lender) = &rdma.lender {
            lender.close();
        }
        true
    }

    /// Why the device can no longer be used; `None` while it works, or if there is none.
    pub fn rdma_trouble(&self) -> Option<String> {
        self.rdma().and_then(|rdma| rdma.rail.check().err()).map(|error| error.to_string())
    }

    pub(crate) fn rdma(&self) -> Option<Arc<Rdma>> {
        self.rdma.lock_unpoisoned().clone()
    }
}

impl Link {
    /// Switches to a faster transport if a lane connects now. Transfers in progress complete over the old one.
    ///
    /// # Errors
    /// Why none connected; the link stays as it was.
    pub fn switch_to(&self, fast_transport: Arc<dyn FastTransport>, deadline: Instant) -> Result<(), TransportError> {
        let driven =
            self.dial_by(fast_transport.as_ref(), deadline).inspect_err(|error| self.set_trouble(reason(error)))?;
        self.came_up(fast_transport.transport());
        // Keep the existing connection for requests.
        if let Some(caller_lane) = self.borrow_tcp() {
            self.rpc_lanes.keep(caller_lane);
        }
        self.set_fast_transport(Some(fast_transport));
        self.lend_out(driven);
        Ok(())
    }

    /// Returns to TCP, once a connection shows that the same incarnation of the peer answers. Transfers in progress
    /// complete over the old transport.
    ///
    /// # Errors
    /// As [`Link::dial_tcp`]; the faster transport is dropped even then.
    pub fn switch_to_tcp(&self, deadline: Instant) -> Result<(), TransportError> {
        if self.wanted() != "tcp" {
            self.set_fast_transport(None);
        }
        let driven = self.dial_tcp(deadline)?;
        self.came_up("tcp");
        *self.last_error.lock_unpoisoned() = None;
        self.lend_out(driven);
        Ok(())
    }

    /// Tries again to connect by the selected transport. Returns whether the link uses it now.
    pub fn retry(&self, deadline: Instant) -> bool {
        let fast_transport = self.fast_transport.lock_unpoisoned().clone();
        let Some(fast_transport) = fast_transport else { return true };
        self.transport() == fast_transport.transport() || self.switch_to(fast_transport, deadline).is_ok()
    }

    /// Gives a newly connected lane to the next caller.
    fn lend_out(&self, driven: Box<dyn Driven>) {
        let mut pool = self.pool.lock_unpoisoned();
        if self.is_closed() {
            return;
        }
        let (lane, transport_number) = (Some(OpenLane::new(driven)), self.transport_number());
        if let Some(caller_lane) = pool.idle.iter_mut().find(|caller_lane| caller_lane.lane.is_none()) {
            (caller_lane.lane, caller_lane.transport_number) = (lane, transport_number);
        } else if pool.out + pool.idle.len() < CALLER_LANES_MAX {
            pool.idle.push(self.caller_lane(lane, transport_number));
        }
    }

    /// Records why a faster lane did not connect, or broke.
    pub fn set_trouble(&self, why: String) {
        *self.last_error.lock_unpoisoned() = Some(why);
    }

    /// The selected transport. Lanes use TCP where it fails.
    pub fn wanted(&self) -> &'static str {
        let fast_transport = self.fast_transport.lock_unpoisoned();
        fast_transport.as_ref().map_or("tcp", |fast_transport| fast_transport.transport())
    }

    /// The link's status.
    pub fn status(&self) -> LinkStatus {
        let fast_transport = self.fast_transport.lock_unpoisoned().clone();
        LinkStatus {
            peer: self.peer.name.clone(),
            address: self.address,
            transport: self.transport(),
            wanted: self.wanted(),
            last_error: fast_transport
                .and_then(|it| it.trouble())
                .or_else(|| self.last_error.lock_unpoisoned().clone()),
            moved: self.moved.list(),
        }
    }
}
