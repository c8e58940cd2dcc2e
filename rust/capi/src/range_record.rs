//! A pager's shared range at the coordinator, and what its page directory asks that range.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, Once};

use serde::{Deserialize, Serialize};
use weft_pager::{Listing, PagerError, Registry, SharedRange};
use weft_paging::directory::{Authority, Owner};
use weft_paging::sharing::{MEMBERS_MAX, Mode, Serial};
use weft_sys::exit_status;
use weft_sys::lock::MutexExt;

use crate::coordinator::Coordinator;
use crate::variables;

const SHARING: &str = "WEFT_PAGER_SHARING";
const RANGE: &str = "WEFT_PAGER_RANGE";
const WITHOUT_SHARING: &str = "set WEFT_PAGER_SHARING=off and the owner of each page";

/// The ranges of this process, each with its pager's incarnation.
static JOINED: Mutex<Vec<(String, SharedRange)>> = Mutex::new(Vec::new());

/// What `WEFT_PAGER_SHARING` says, for a range of `total_nodes`; `None` for `off`.
pub fn read_mode(total_nodes: u32) -> Result<Option<Mode>, String> {
    let name = variables::text_of(SHARING)?.to_lowercase();
    // A single node is coherent without a protocol.
    let mode = if name.is_empty() { (total_nodes > 1).then_some(Mode::Coherent) } else { Mode::parse(&name)? };
    if mode.is_some() && total_nodes as usize > MEMBERS_MAX {
        return Err(format!(
            "at most {MEMBERS_MAX} nodes can share pages, not {total_nodes}; use fewer, or {WITHOUT_SHARING}"
        ));
    }
    Ok(mode)
}

/// Refuses a peer for a pager that shares no range, unless private copies were asked for.
pub fn check_private_copies() -> Result<(), String> {
    if variables::text_of(SHARING)?.eq_ignore_ascii_case("off") {
        return Ok(());
    }
    Err(format!(
        "this pager shares no range, so it would keep a peer's pages after the peer has written them; start every node with \
         weft_join_pager, which is coherent, or set {SHARING}=off to accept private copies"
    ))
}

#[derive(Serialize)]
pub struct Application {
    name: String,
    size_bytes: usize,
    total_nodes: u32,
    node_id: u32,
    incarnation: String,
    host: String,
    port: u16,
}

impl Application {
    pub fn new(
        size_bytes: usize,
        total_nodes: u32,
        node_id: u32,
        incarnation: u64,
        address: SocketAddr,
    ) -> Result<Self, String> {
        let name =
            Some(variables::text_of(RANGE)?).filter(|name| !name.is_empty()).unwrap_or_else(|| "default".to_owned());
        let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "_.-".contains(letter);
        if name.len() > 64 || !name.chars().all(is_allowed) {
            return Err(format!("{RANGE} must be 1 to 64 letters, digits, dots, dashes or underscores, not {name:?}"));
        }
        let incarnation = format!("{incarnation:016x}");
        Ok(Self {
            name,
            size_bytes,
            total_nodes,
            node_id,
            incarnation,
            host: address.ip().to_string(),
            port: address.port(),
        })
    }

    /// Checks that no running pager has this one's place.
    pub fn check(&self, coordinator: &Coordinator, range: &SharedRange) -> Result<(), String> {
        let path = format!("/ranges/{}-{}-{}", self.name, self.size_bytes, self.total_nodes);
        let info: RangeInfo = coordinator.get(&path)?;
        range.check_vacant(&info.listing()).map_err(|error| error.to_string())
    }
}

#[derive(Deserialize)]
struct RangeInfo {
    range_id: String,
    newest: Serial,
    members: Vec<MemberInfo>,
}

#[derive(Deserialize)]
struct MemberInfo {
    serial: Serial,
    node_id: u32,
    incarnation: String,
    host: String,
    port: u16,
    is_offline: bool,
}

impl RangeInfo {
    fn listing(&self) -> Listing {
        let mut listing = Listing::up_to(self.newest);
        for member in &self.members {
            let incarnation = u64::from_str_radix(&member.incarnation, 16).unwrap_or(0);
            listing.add(member.serial, member.node_id, incarnation, (&member.host, member.port), member.is_offline);
        }
        listing
    }
}

/// A member's entry at the coordinator. Dropping it leaves the range.
pub struct RangeRecord {
    coordinator: Arc<Coordinator>,
    pub range: SharedRange,
    pub range_id: String,
    serial: Serial,
    incarnation: String,
}

impl RangeRecord {
    /// Registers and joins.
    pub fn join(
        coordinator: &Arc<Coordinator>,
        range: &SharedRange,
        application: &Application,
    ) -> Result<Self, String> {
        let info: RangeInfo = coordinator.create("/ranges", application)?;
        let serial = info
            .members
            .iter()
            .find(|member| member.incarnation == application.incarnation)
            .map_or(0, |own| own.serial);
        let record = Self {
            coordinator: Arc::clone(coordinator),
            range: range.clone(),
            range_id: info.range_id.clone(),
            serial,
            incarnation: application.incarnation.clone(),
        };
        range.join(serial, info.listing(), &record)?;
        JOINED.lock_unpoisoned().push((application.incarnation.clone(), range.clone()));
        exit_status::watch();
        static REGISTERED: Once = Once::new();
        // SAFETY: the function takes no arguments, and stays loaded until it has been called.
        REGISTERED.call_once(|| _ = unsafe { libc::atexit(leave_at_exit) });
        Ok(record)
    }

    fn member_path(&self, serial: Serial) -> String {
        format!("/ranges/{}/members/{serial}", self.range_id)
    }
}

impl Registry for RangeRecord {
    type Error = String;

    fn list(&self) -> Result<Listing, String> {
        self.coordinator.get(&format!("/ranges/{}", self.range_id)).map(|info: RangeInfo| info.listing())
    }

    fn remove(&self, serial: Serial) -> Result<Listing, String> {
        self.coordinator.delete(&self.member_path(serial)).map(|info: RangeInfo| info.listing())
    }

    fn convert(error: PagerError) -> String {
        error.to_string()
    }
}

impl Drop for RangeRecord {
    fn drop(&mut self) {
        // The program's call that stops the pager has left already, and reports the result.
        let _ = self.range.leave(|| false);
        JOINED.lock_unpoisoned().retain(|(incarnation, _)| *incarnation != self.incarnation);
        self.coordinator.try_delete(&self.member_path(self.serial));
    }
}

/// A program that exits without stopping its pagers hands their pages over too, or else exits with status 1.
extern "C" fn leave_at_exit() {
    // In a forked child, a thread that no longer exists may have the lock.
    let joined = JOINED.try_lock().map(|joined| joined.clone());
    for error in joined.into_iter().flatten().filter_map(|(_, range)| range.leave(|| true).err()) {
        eprintln!("weft: {error}");
        // SAFETY: a null pointer stands for all streams. Changing the status skips the C library's own flush.
        unsafe { libc::fflush(std::ptr::null_mut()) };
        exit_status::fail();
    }
}

/// Answers for the pages that are not in a directory's table. The pager API's calls cannot fail, so an error is a panic.
pub struct Owners {
    pub range: Option<SharedRange>,
    /// Looks a peer's address up, if it is not known.
    pub find_peer: Box<dyn Fn(u32) + Send + Sync>,
}

impl Owners {
    fn ask<T>(&self, question: impl FnOnce(&SharedRange) -> Result<T, PagerError>) -> Option<T> {
        match question(self.range.as_ref()?) {
            Ok(answer) => Some(answer),
            Err(PagerError::Closed) => None,
            Err(error) => panic!("{error}"),
        }
    }
}

impl Authority for Owners {
    fn get_owner(&self, page: u64) -> Option<Owner> {
        self.ask(|range| range.get_owner(page))
    }

    fn claim_page(&self, page: u64) -> Option<bool> {
        self.ask(|range| range.claim_page(page))
    }

    fn set_owner(&self, page: u64, owner: Owner) -> bool {
        if self.ask(|range| range.confirm_owner(page, owner)) == Some(true) {
            return true;
        }
        if let Owner::Remote(node) = owner {
            (self.find_peer)(node);
        }
        false
    }
}

impl std::fmt::Debug for Owners {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Owners")
    }
}
