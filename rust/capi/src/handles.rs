//! The objects behind the handles: an endpoint, its connections, their transfers, and each thread's last error.

use std::cell::RefCell;
use std::collections::{HashMap, VecDeque};
use std::ffi::{CString, c_char, c_int};
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use weft_engine::{
    Direction, Endpoint, EndpointConfig, Failure, Link, Notice, Part, Status, Transfer, default_deadline,
};
use weft_sys::clock::now_ms;
use weft_sys::lock::MutexExt;
use weft_sys::memory::Span;
use weft_transport::{ConnectOptions, Identity, ServerConfig};
use weft_wire::{Grant, Item};

use crate::shared_memory::SharedMemory;
use crate::variables::Settings;

/// How long to spin in a wait: the time of a wake-up on a busy host.
pub const SPIN: Duration = Duration::from_micros(100);
/// How long an advert lasts. In effect it ends with its registration, because uccl's items do not expire.
const ADVERT_LASTS: Duration = Duration::from_secs(30 * 365 * 24 * 3600);
/// The tag of all sends and receives from C, where they have no tags and match by order.
const TAG: u64 = 0;
/// Most posted notifications that a peer has not confirmed.
const POSTED_MAX: usize = 1024;
/// How long closing a connection waits for them.
const LINGER: Duration = Duration::from_secs(1);
/// How long accepting waits before it checks whether it was stopped.
const LOOK: Duration = Duration::from_millis(50);

thread_local! {
    static LAST: RefCell<CString> = RefCell::default();
}

/// Records the error, and returns `value`.
pub fn fail_with<T>(reason: impl ToString, value: T) -> T {
    LAST.with_borrow_mut(|last| *last = CString::new(reason.to_string().replace('\0', " ")).unwrap_or_default());
    value
}

/// The thread's last error; valid until its next one.
pub fn last_error() -> *const c_char {
    LAST.with_borrow(|last| last.as_ptr())
}

pub fn random() -> Result<u64, String> {
    weft_sys::random::number().map(|number| number | 1).map_err(|error| format!("cannot get random bytes: {error}"))
}

impl Settings {
    /// Listens at any free port.
    pub fn listen(&self, name: String, incarnation: u64) -> Result<Endpoint, String> {
        weft_sys::guarded_copy::enable();
        let identity = Identity::new(self.cluster_id, &self.secret, name, incarnation);
        let identity = identity.with_tls(self.tls.clone()).with_compression(self.compression);
        let identity = identity.with_process_settings().with_checksums(self.has_checksums);
        let connect = ConnectOptions { spin: SPIN, ..ConnectOptions::default() };
        let server = Some(ServerConfig::new(self.host, 0..=0, &connect));
        let config =
            EndpointConfig { identity, server, inbox: false, connect, now_ms, interrupted: || false, ipc: self.ipc };
        Endpoint::start(config).map_err(|error| format!("the endpoint cannot listen: {error}"))
    }
}

/// The endpoint behind an engine handle.
pub struct Engine {
    pub endpoint: Arc<Endpoint>,
    pub shared: SharedMemory,
    notices: Mutex<VecDeque<Notice>>,
    accepting: AtomicBool,
}

impl Engine {
    /// Listens on 127.0.0.1, or on WEFT_HOST.
    pub fn start(default_host: Option<IpAddr>) -> Result<Self, String> {
        let settings = Settings::read(None, default_host)?;
        let incarnation = random()?;
        let name = format!("c-{}-{:04x}", std::process::id(), incarnation & 0xffff);
        let endpoint = settings.listen(name, incarnation)?;
        if settings.is_tcpx {
            endpoint.use_net_plugin();
        }
        Ok(Self {
            shared: SharedMemory::of(&endpoint),
            endpoint: Arc::new(endpoint),
            notices: Mutex::default(),
            accepting: AtomicBool::new(true),
        })
    }

    pub fn connect(&self, ip: &str, port: c_int) -> Result<Conn, Failure> {
        let host: IpAddr =
            ip.parse().map_err(|_| Failure::argument(format!("{ip:?} is not an IP address; pass one, not a name")))?;
        let port = u16::try_from(port).map_err(|_| Failure::argument(format!("{port} is not a port number")))?;
        let deadline = Instant::now() + ConnectOptions::default().timeout;
        let link = self.endpoint.connect(SocketAddr::new(host, port), deadline)?;
        Ok(self.conn(link))
    }

    pub fn accept(&self, until: Instant) -> Result<Option<Conn>, Failure> {
        while self.accepting.load(Ordering::SeqCst) {
            if let Some(link) = self.endpoint.accept(until.min(Instant::now() + LOOK))? {
                return Ok(Some(self.conn(link)));
            }
            if Instant::now() >= until {
                break;
            }
        }
        Ok(None)
    }

    pub fn stop_accepting(&self) {
        self.accepting.store(false, Ordering::SeqCst);
    }

    fn conn(&self, link: Arc<Link>) -> Conn {
        Conn { endpoint: Arc::clone(&self.endpoint), link, transfers: Mutex::default(), posted: Mutex::default() }
    }

    /// An item for part of a registration, given by its address.
    pub fn advertise(&self, mr: u64, address: u64, size: u64) -> Result<Item, Failure> {
        let base = self.endpoint.memory().span(mr)?.base() as u64;
        let offset =
            address.checked_sub(base).ok_or_else(|| Failure::argument("the range starts before its memory"))?;
        let advert = self.endpoint.advertise(mr, offset, size, true, ADVERT_LASTS)?;
        // The engine reports when the right expires only in the grant.
        let ends = Grant::claimed_end(&advert.grant).unwrap_or(0);
        Item::of(&advert, address, ends).ok_or_else(|| Failure::argument("an item must be smaller than 4 GiB"))
    }

    pub fn next_notice(&self) -> Option<Notice> {
        self.next_notice_if(|_| true).ok().flatten()
    }

    /// The oldest notification, if it `fits`. If not, it stays and this is an error.
    pub fn next_notice_if(&self, fits: impl FnOnce(&Notice) -> bool) -> Result<Option<Notice>, String> {
        let mut notices = self.notices.lock_unpoisoned();
        if notices.is_empty() {
            notices.extend(self.endpoint.notices(Instant::now()));
        }
        match notices.front() {
            Some(oldest) if !fits(oldest) => Err(format!(
                "the oldest notification has a name of {} and {} bytes; read it with uccl_engine_get_notif_v",
                oldest.name.len(),
                oldest.bytes.len()
            )),
            _ => Ok(notices.pop_front()),
        }
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        self.endpoint.close();
    }
}

/// The connection behind a handle.
pub struct Conn {
    endpoint: Arc<Endpoint>,
    pub link: Arc<Link>,
    /// By the number that C knows, which is that of the first transfer.
    transfers: Mutex<HashMap<u64, Vec<Arc<Transfer>>>>,
    /// The notifications that nobody waits for, oldest first.
    posted: Mutex<VecDeque<Arc<Transfer>>>,
}

impl Conn {
    /// One part of a transfer: registered memory, and the range that an item names.
    pub fn part(&self, mr: u64, address: u64, size: usize, item: &Item) -> Result<Part, Failure> {
        let span = self.span(mr, address, size)?;
        if size > item.size as usize {
            return Err(Failure::argument(format!("{size} bytes exceed the item's {}", item.size)));
        }
        let peer = &self.link.peer;
        let (advert, offset) = item.advert(self.endpoint.identity().cluster_id, &peer.name, peer.incarnation);
        Ok(Part { advert: Arc::new(advert), offset, span })
    }

    pub fn begin(&self, direction: Direction, parts: &[Part]) -> Result<u64, Failure> {
        let bytes: u64 = parts.iter().map(|part| part.span.len() as u64).sum();
        Ok(self.keep(vec![self.endpoint.post(&self.link, direction, parts, default_deadline(bytes))?]))
    }

    /// A range of this side's registered memory.
    fn span(&self, mr: u64, address: u64, size: usize) -> Result<Span, Failure> {
        let memory = self.endpoint.memory().span(mr)?;
        address
            .checked_sub(memory.base() as u64)
            .and_then(|offset| usize::try_from(offset).ok())
            .and_then(|offset| memory.part(offset, size))
            .ok_or_else(|| Failure::argument(format!("{size} bytes at {address:#x} are not inside registration {mr}")))
    }

    /// Sends several ranges of registered memory as one transfer; either all are begun or none.
    pub fn send(&self, parts: &[(u64, u64, usize)]) -> Result<u64, Failure> {
        let spans: Result<Vec<Span>, Failure> =
            parts.iter().map(|(mr, address, size)| self.span(*mr, *address, *size)).collect();
        let mut begun: Vec<Arc<Transfer>> = Vec::with_capacity(parts.len());
        for span in spans? {
            match self.endpoint.send(&self.link, TAG, span, default_deadline(span.len() as u64)) {
                Ok(transfer) => begun.push(transfer),
                Err(failure) => {
                    self.end(&begun);
                    return Err(failure);
                }
            }
        }
        Ok(self.keep(begun))
    }

    /// Waits for the peer's next send.
    pub fn receive(&self, mr: u64, address: u64, size: usize) -> Result<u64, Failure> {
        self.result(&*self.post_receive(mr, address, size)?)
    }

    /// Starts to receive the peer's next send, and returns the number of the transfer.
    pub fn begin_receiving(&self, mr: u64, address: u64, size: usize) -> Result<u64, Failure> {
        Ok(self.keep(vec![self.post_receive(mr, address, size)?]))
    }

    fn post_receive(&self, mr: u64, address: u64, size: usize) -> Result<Arc<Transfer>, Failure> {
        self.endpoint.receive(&self.link, TAG, self.span(mr, address, size)?, default_deadline(size as u64))
    }

    fn keep(&self, transfers: Vec<Arc<Transfer>>) -> u64 {
        let number = transfers.first().map_or(0, |transfer| transfer.id());
        self.transfers.lock_unpoisoned().insert(number, transfers);
        number
    }

    /// Cancels transfers and waits until only the caller uses their memory.
    fn end(&self, transfers: &[Arc<Transfer>]) {
        transfers.iter().for_each(|transfer| self.endpoint.cancel(transfer));
        for transfer in transfers {
            transfer.wait(transfer.deadline() + Duration::from_secs(1));
        }
    }

    fn transfer(&self, number: u64) -> Option<Vec<Arc<Transfer>>> {
        self.transfers.lock_unpoisoned().get(&number).cloned()
    }

    pub fn state(&self, number: u64, wait: Duration) -> c_int {
        let Some(transfers) = self.transfer(number) else {
            return fail_with(format!("there is no transfer {number} here"), -1);
        };
        let until = Instant::now() + wait;
        let states: Vec<Status> = transfers.iter().map(|transfer| transfer.wait(until)).collect();
        if !states.iter().all(Status::is_terminal) {
            return 0;
        }
        for state in states {
            match state {
                Status::Failed(failure) => return fail_with(failure, -1),
                Status::Cancelled => return fail_with("the transfer was cancelled", -1),
                _ => {}
            }
        }
        1
    }

    /// Forgets a transfer. If it is in progress, it is first cancelled and awaited, because its memory belongs to the
    /// caller.
    pub fn release(&self, number: u64) {
        if let Some(transfers) = self.transfer(number) {
            self.end(&transfers);
            self.transfers.lock_unpoisoned().remove(&number);
        }
    }

    pub fn notify(&self, name: &[u8], message: &[u8]) -> Result<(), Failure> {
        let transfer = self.endpoint.notify(&self.link, name, message, default_deadline(message.len() as u64))?;
        self.result(&transfer).map(drop)
    }

    /// Starts a notification, and returns the number of its transfer.
    pub fn begin_notifying(&self, name: &[u8], message: &[u8]) -> Result<u64, Failure> {
        Ok(self.keep(vec![self.endpoint.notify(&self.link, name, message, default_deadline(message.len() as u64))?]))
    }

    /// Starts a notification that nobody waits for. Fails instead if an earlier one has failed, or too many are pending.
    pub fn post_notification(&self, name: &[u8], message: &[u8]) -> Result<(), Failure> {
        let (mut posted, mut failure) = (self.posted.lock_unpoisoned(), None);
        while let Some(status) = posted.front().map(|oldest| oldest.wait(Instant::now())).filter(Status::is_terminal) {
            posted.pop_front();
            if let Status::Failed(reason) = status {
                failure = Some(reason);
            }
        }
        if posted.len() >= POSTED_MAX {
            let detail = format!("{POSTED_MAX} notifications are unconfirmed; the peer may be stopped");
            failure = Some(Failure::new("busy", &self.link.peer.name, detail));
        }
        failure.map_or(Ok(()), Err)?;
        posted.push_back(self.endpoint.notify(&self.link, name, message, default_deadline(message.len() as u64))?);
        Ok(())
    }

    /// Waits until a transfer has ended, and returns the bytes that it moved.
    fn result(&self, transfer: &Transfer) -> Result<u64, Failure> {
        match transfer.wait(transfer.deadline() + Duration::from_secs(1)) {
            Status::Done(bytes) => Ok(bytes),
            Status::Failed(failure) => Err(failure),
            _ => Err(Failure::closed(&self.link.peer.name)),
        }
    }
}

impl Drop for Conn {
    fn drop(&mut self) {
        if let Some(last) = self.posted.lock_unpoisoned().back() {
            last.wait(Instant::now() + LINGER);
        }
        self.endpoint.disconnect(&self.link);
    }
}
