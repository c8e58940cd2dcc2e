//! A fake verbs library: devices of this process, connected by copying memory.
//!
//! It keeps libibverbs' contracts and checks that its user does too: which attributes a transition sets, in which order
//! things are posted and destroyed, and that keys fit the memory. Each breach is a *violation*, kept until a test asks
//! for it. A device can also be told to fail after a given number of work requests.
//!
//! Devices of one process are connected through its memory; those of several processes through `between`, if
//! `WEFT_FAKE_VERBS` is set.
#![allow(dead_code, reason = "each test file uses its own part")]
#![allow(clippy::undocumented_unsafe_blocks, reason = "one contract for all of them, above the first")]

mod between;
mod calls;
mod wire;
mod work;

use std::collections::{HashMap, VecDeque};
use std::ffi::CString;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;

use calls::*;
use weft_verbs::ffi::{Library, Table};
use wire::*;

/// Longer work requests of this process fail, as on a path with too small an MTU.
pub static LENGTH_MAX: AtomicU32 = AtomicU32::new(u32::MAX);

/// What happens to a work request, or to the device when its turn comes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// It ends with this status, and may or may not have been carried out.
    Ends(u32),
    /// It was carried out, and then ends with this status.
    EndsAfter(u32),
    /// It is carried out, but its completion is never reported.
    Silent,
    /// It is not accepted.
    Refused(i32),
    /// The device is removed.
    Removed,
}

/// A device of the fake library.
pub struct Fake {
    index: usize,
    /// Its name.
    pub name: String,
}

impl Fake {
    /// Plugs a device in.
    pub fn plug_in() -> Self {
        let mut pipe = [0; 2];
        // SAFETY: two descriptors are written.
        assert_eq!(unsafe { libc::pipe2(pipe.as_mut_ptr(), libc::O_NONBLOCK | libc::O_CLOEXEC) }, 0);
        let mut wire = wire();
        let index = wire.devices.len();
        let name = format!("fake{index}");
        let mut gid = [0; 16];
        gid[10..12].fill(0xff);
        let process = u8::try_from(between::number()).unwrap();
        gid[12..].copy_from_slice(&[
            10,
            99,
            process | u8::try_from(index >> 8).unwrap(),
            u8::try_from(index & 255).unwrap(),
        ]);
        wire.devices.push(FakeDevice {
            name: CString::new(name.clone()).unwrap(),
            gid,
            faults: VecDeque::new(),
            removed: false,
            is_virtual_infiniband: false,
            posted: 0,
            violations: Vec::new(),
            alive: HashMap::new(),
            events: VecDeque::new(),
            pipe,
        });
        Self { index, name }
    }

    /// Plugs in a virtual function of an InfiniBand card, whose port has a LID and requires global addresses.
    pub fn plug_in_virtual_infiniband() -> Self {
        let made = Self::plug_in();
        wire().devices[made.index].is_virtual_infiniband = true;
        made
    }

    /// The library.
    pub fn library() -> Arc<Library> {
        // SAFETY: the functions below keep the contracts.
        unsafe { Library::from_table(table()) }
    }

    /// Makes `fault` happen after `posts` more work requests.
    pub fn inject(&self, posts: u32, fault: Fault) {
        wire().devices[self.index].faults.push_back((posts, fault));
    }

    /// Removes the device now.
    pub fn remove(&self) {
        remove(&mut wire(), self.index);
    }

    /// Reports an event of a port. The active one is port 2.
    pub fn report_port_event(&self, kind: u32, port: u8) {
        report_event(&mut wire().devices[self.index], kind, port);
    }

    /// Work requests posted so far.
    pub fn posted(&self) -> u64 {
        wire().devices[self.index].posted
    }

    /// Violations by its user so far.
    pub fn violations(&self) -> Vec<String> {
        wire().devices[self.index].violations.clone()
    }

    /// Objects that still exist.
    pub fn alive(&self) -> Vec<(&'static str, i64)> {
        let wire = wire();
        let mut alive: Vec<_> = wire.devices[self.index]
            .alive
            .iter()
            .map(|(kind, count)| (*kind, *count))
            .filter(|(_, n)| *n != 0)
            .collect();
        alive.sort_unstable();
        alive
    }
}

/// Violations on all devices so far.
pub fn all_violations() -> Vec<String> {
    wire().devices.iter().flat_map(|device| device.violations.clone()).collect()
}

/// The library's functions.
pub fn table() -> Table {
    Table {
        get_device_list,
        free_device_list,
        get_device_name,
        open_device,
        close_device,
        query_device,
        query_port,
        query_gid,
        query_gid_table: Some(query_gid_table),
        alloc_pd,
        dealloc_pd,
        reg_mr,
        dereg_mr,
        create_comp_channel,
        destroy_comp_channel,
        create_cq,
        destroy_cq,
        get_cq_event,
        ack_cq_events,
        create_qp,
        modify_qp,
        destroy_qp,
        get_async_event,
        ack_async_event,
    }
}
