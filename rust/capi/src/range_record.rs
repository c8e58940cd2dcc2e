//! A pager's shared range at the coordinator, and what its page directory asks that range.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, Once};

use serde::{Deserialize, Serialize};
use weft_pager::{Listing, PagerError, Registry, SharedRange};
use weft_paging::directory::{Authority, Owner};
use weft_paging::sharing::{MEMBERS_MAX, Mode, Serial};
use weft_sys::lock::MutexExt;

use crate::coordinator::Coordinator;
use crate::variables;

const SHARING: &str = "WEFT_PAGER_SHARING";
const RANGE: &str = "WEFT_PAGER_RANGE";

/// The ranges of this process, each with the pager's application.
static JOINED: Mutex<Vec<(Application, SharedRange)>> = Mutex::new(Vec::new());

/// How a pager is to share its pages.
#[derive(Clone, Copy)]
pub struct Choice {
    pub mode: Option<Mode>,
    /// Whether the user has chosen it. The default gives way where it would stop a program that ran before.
    is_explicit: bool,
}

impl Choice {
    /// What `WEFT_PAGER_SHARING` says, for a range of `total_nodes`.
    pub fn read(total_nodes: u32) -> Result<Self, String> {
        let name = variables::text_of(SHARING)?.to_lowercase();
        let (is_explicit, default) = (!name.is_empty(), (total_nodes > 1).then_some(Mode::FirstTouch));
        let choice = Self { mode: if is_explicit { Mode::parse(&name)? } else { default }, is_explicit };
        if choice.mode.is_some() && total_nodes as usize > MEMBERS_MAX {
            choice.give_way(&format!("at most {MEMBERS_MAX} nodes can share pages, not {total_nodes}"))?;
            return Ok(Self { mode: None, ..choice });
        }
        Ok(choice)
    }

    /// Pages cannot be shared for this reason: an error if the user has asked for it, and otherwise a warning.
    pub fn give_way(self, reason: &str) -> Result<(), String> {
        if self.is_explicit {
            return Err(format!("{reason}; or set {SHARING}=off"));
        }
        eprintln!("weft: {reason}; a page that another node has written reads as zeros until its owner is set");
        Ok(())
    }
}

#[derive(Clone, Serialize)]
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
        let first =
            Some(variables::text_of(RANGE)?).filter(|name| !name.is_empty()).unwrap_or_else(|| "default".to_owned());
        let is_taken = |name: &String| {
            let is_same = |other: &Self| {
                (&other.name, other.size_bytes, other.total_nodes, other.node_id)
                    == (name, size_bytes, total_nodes, node_id)
            };
            JOINED.lock_unpoisoned().iter().any(|(other, range)| range.is_of_this_process() && is_same(other))
        };
        let mut names = std::iter::once(first.clone()).chain((2..).map(|number| format!("{first}.{number}")));
        let (name, incarnation) =
            (names.find(|name| !is_taken(name)).expect("they never end"), format!("{incarnation:016x}"));
        if name != first {
            eprintln!(
                "weft: this process has another pager of that size as node {node_id}, so this one joins the range {name}"
            );
        }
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
    /// Registers and joins. Returns `None` if the coordinator's version has no ranges.
    pub fn join(
        coordinator: &Arc<Coordinator>,
        range: &SharedRange,
        application: &Application,
    ) -> Result<Option<Self>, String> {
        let Some(info): Option<RangeInfo> = coordinator.post_if_supported("/ranges", application)? else {
            return Ok(None);
        };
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
        JOINED.lock_unpoisoned().push((application.clone(), range.clone()));
        static REGISTERED: Once = Once::new();
        // SAFETY: the function takes no arguments, and stays loaded until it has been called.
        REGISTERED.call_once(|| _ = unsafe { libc::atexit(leave_at_exit) });
        Ok(Some(record))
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
        self.range.leave();
        JOINED.lock_unpoisoned().retain(|(application, _)| application.incarnation != self.incarnation);
        self.coordinator.try_delete(&self.member_path(self.serial));
    }
}

/// A program that exits without stopping its pagers hands their pages over too.
extern "C" fn leave_at_exit() {
    // In a forked child, a thread that no longer exists may have the lock.
    let joined = JOINED.try_lock().map(|joined| joined.clone());
    joined.into_iter().flatten().for_each(|(_, range)| range.leave());
}

/// Answers for the pages that are not in a directory's table. The pager API's calls cannot fail, so an error is printed.
pub struct Owners {
    pub range: Option<SharedRange>,
    /// Looks a peer's address up, if it is not known.
    pub find_peer: Box<dyn Fn(u32) + Send + Sync>,
}

impl Owners {
    fn ask<T>(&self, question: impl FnOnce(&SharedRange) -> Result<T, PagerError>, otherwise: T) -> Option<T> {
        match question(self.range.as_ref()?) {
            Ok(answer) => Some(answer),
            Err(PagerError::Closed) => None,
            Err(error) => {
                eprintln!("weft: {error}");
                Some(otherwise)
            }
        }
    }
}

impl Authority for Owners {
    fn get_owner(&self, page: u64) -> Option<Owner> {
        self.ask(|range| range.get_owner(page), Owner::Unknown)
    }

    fn claim_page(&self, page: u64) -> Option<bool> {
        self.ask(|range| range.claim_page(page), false)
    }

    fn before_set_owner(&self, owner: Owner) {
        if let Some(Err(error)) = self.range.as_ref().map(SharedRange::check_set_owner) {
            panic!("{error}");
        }
        if let Owner::Remote(node) = owner {
            (self.find_peer)(node);
        }
    }
}

impl std::fmt::Debug for Owners {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Owners")
    }
}
