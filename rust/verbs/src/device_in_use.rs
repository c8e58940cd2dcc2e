//! The RDMA device of a process, with its protection domain, counters and log.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use weft_sys::lock::MutexExt;

use crate::VerbsError;
use crate::ffi::{Device, DeviceEvent, Domain, Library, Remote};

/// Most log messages kept; the oldest are dropped first.
const SENTENCES_MAX: usize = 64;

/// Which library and device to use.
#[derive(Clone, Debug, Default)]
pub struct RailOptions {
    /// The library's file; `None` for the system's.
    pub library: Option<PathBuf>,
    /// The device's name; `None` for the first active one.
    pub device: Option<String>,
}

/// Counters of RDMA and its fall-backs.
#[derive(Debug, Default)]
pub struct RailCounters {
    /// Connections that were upgraded.
    pub upgrades: AtomicU64,
    /// Times a connection fell back to TCP.
    pub fallbacks: AtomicU64,
    /// Bytes read.
    pub read_bytes: AtomicU64,
    /// Bytes written.
    pub written_bytes: AtomicU64,
}

/// One device in use.
pub struct Rail {
    domain: Arc<Domain>,
    lost: AtomicBool,
    /// Its entry in sysfs, if that can be seen here.
    entry: Option<PathBuf>,
    /// The latest messages, until the program fetches them.
    log: Mutex<VecDeque<String>>,
    /// Its counters.
    pub counters: RailCounters,
}

impl Rail {
    /// Opens a device.
    ///
    /// # Errors
    /// `Unavailable` on most machines, which have none.
    pub fn open(options: &RailOptions) -> Result<Arc<Self>, VerbsError> {
        Self::over(&Library::load(options.library.as_deref())?, options.device.as_deref())
    }

    /// Opens a device of a library that is already loaded.
    ///
    /// # Errors
    /// As [`Rail::open`].
    pub fn over(library: &Arc<Library>, device: Option<&str>) -> Result<Arc<Self>, VerbsError> {
        let domain = Domain::new(&Device::open(library, device)?)?;
        Ok(Arc::new(Self {
            entry: sysfs_entry(domain.device().name()),
            domain,
            lost: AtomicBool::new(false),
            log: Mutex::default(),
            counters: RailCounters::default(),
        }))
    }

    /// The protection domain.
    pub fn domain(&self) -> &Arc<Domain> {
        &self.domain
    }

    /// The device.
    pub fn device(&self) -> &Arc<Device> {
        self.domain.device()
    }

    /// This end's address, as the peer must know it.
    pub fn side(&self, queue_pair: u32, sequence: u32) -> Remote {
        let port = self.device().port();
        Remote {
            queue_pair,
            sequence,
            lid: port.lid,
            gid: port.gid,
            mtu: port.mtu,
            reads_in_max: port.reads_in_max,
            reads_out_max: port.reads_out_max,
        }
    }

    /// Handles the device's events.
    ///
    /// # Errors
    /// `DeviceLost` if the device is gone for good, or its port is down.
    pub fn check(&self) -> Result<(), VerbsError> {
        while let Some(event) = self.device().next_event() {
            match event {
                DeviceEvent::Fatal | DeviceEvent::PortDown => self.lost.store(true, Ordering::Release),
                DeviceEvent::PortUp => self.lost.store(false, Ordering::Release),
                DeviceEvent::AddressChanged | DeviceEvent::QueuePair | DeviceEvent::Other(_) => continue,
            }
            self.log(format!("RDMA device {}: {event:?}", self.device().name()));
        }
        // A device in software reports no event when it is removed, and the kernel waits until it is closed.
        if self.lost.load(Ordering::Acquire) || self.entry.as_ref().is_some_and(|entry| !entry.exists()) {
            return Err(VerbsError::DeviceLost(format!(
                "{} failed, was removed, or its port is down",
                self.device().name()
            )));
        }
        Ok(())
    }

    /// A random first sequence number, so that packets of an older connection with the same queue pair numbers are not
    /// accepted.
    ///
    /// # Errors
    /// No randomness.
    pub fn sequence(&self) -> Result<u32, VerbsError> {
        random().map(|number| (number & 0xff_ffff) as u32)
    }

    /// Keeps a message for the log.
    pub fn log(&self, sentence: String) {
        let mut log = self.log.lock_unpoisoned();
        if log.len() == SENTENCES_MAX {
            log.pop_front();
        }
        log.push_back(sentence);
    }

    /// The messages since the last call.
    pub fn take_log(&self) -> Vec<String> {
        self.log.lock_unpoisoned().drain(..).collect()
    }
}

fn sysfs_entry(device: &str) -> Option<PathBuf> {
    let mut entries = std::fs::read_dir("/sys/class/infiniband_verbs").ok()?.flatten().map(|entry| entry.path());
    entries.find(|entry| std::fs::read_to_string(entry.join("ibdev")).is_ok_and(|name| name.trim() == device))
}

/// A random number.
pub fn random() -> Result<u64, VerbsError> {
    weft_sys::random::number().map_err(|cause| VerbsError::Call { doing: "getting random bytes", cause })
}
