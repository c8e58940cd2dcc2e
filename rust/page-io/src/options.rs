//! The options that both pagers have, and their environment variables.

use std::ops::RangeInclusive;
use std::time::Duration;

use weft_paging::PAGE_BYTES;
use weft_paging::faults::{BUFFER_PAGES_MIN, Limits};

/// How long readahead waits in its buffer for its first touch: a scan of 5 MB/s still keeps its next batch in flight.
const PARKED_MAX: Duration = Duration::from_millis(50);
/// The default and the limits of [`IoOptions::buffer_bytes`].
const BUFFER_BYTES: u64 = 4 << 20;
const BUFFER_BYTES_RANGE: RangeInclusive<u64> = BUFFER_PAGES_MIN as u64 * PAGE_BYTES..=1 << 30;
const BUFFERS_VARIABLE: &str = "WEFT_TRANSPORT_BUFFERS_MIB";

/// How pages are fetched and stored. The default reads the environment.
#[derive(Clone, Copy, Debug)]
pub struct IoOptions {
    /// The memory of each loop for reads in flight: 4 MiB, or as many MiB as `WEFT_TRANSPORT_BUFFERS_MIB` says.
    pub buffer_bytes: u64,
    /// How long a fault may take before its page is given up.
    pub fault_deadline: Duration,
    /// How much longer faults wait for lenders that are unreachable and not known to be lost. The window keeps its budget
    /// meanwhile.
    pub outage_timeout: Duration,
    /// How long a fault loop polls for a fault or a reply before it sleeps, as long as recent waits were that short. Zero
    /// sleeps at once. Ignored on one CPU.
    pub spin: Duration,
    /// Whether evicted pages are compressed, and kept in a part of the local memory while that has free space. By
    /// default they do, unless the variable `WEFT_COMPRESSED_TIER` is `off`.
    pub compresses: bool,
    /// Whether they are compressed even where sending them is faster, which saves bandwidth and lenders' memory. By default
    /// only if that variable is `always`.
    pub always_compresses: bool,
}

impl IoOptions {
    /// Refuses values with which no fault could be served.
    ///
    /// # Errors
    /// A message that names the variable.
    pub fn check(&self) -> Result<(), String> {
        if BUFFER_BYTES_RANGE.contains(&self.buffer_bytes) {
            return Ok(());
        }
        let (least, most) = (BUFFER_BYTES_RANGE.start() >> 20, BUFFER_BYTES_RANGE.end() >> 20);
        Err(format!("{BUFFERS_VARIABLE} must be an integer from {least} to {most}; correct it or unset it"))
    }

    /// The limits of a fault loop with these options, which must have passed [`check`](Self::check).
    pub fn limits(&self) -> Limits {
        let buffer_pages = (self.buffer_bytes / PAGE_BYTES) as u32;
        let (deadline, outage_timeout) = (self.fault_deadline, self.outage_timeout);
        Limits { deadline, outage_timeout, buffer_pages, parked_max: PARKED_MAX, retry_pause: None }
    }
}

impl Default for IoOptions {
    fn default() -> Self {
        // A value that is no number becomes 0, which `check` refuses.
        let buffer_bytes =
            std::env::var_os(BUFFERS_VARIABLE).filter(|value| !value.is_empty()).map_or(BUFFER_BYTES, |value| {
                value.to_str().and_then(|mib| mib.trim().parse::<u32>().ok()).map_or(0, |mib| u64::from(mib) << 20)
            });
        let tier = std::env::var("WEFT_COMPRESSED_TIER").unwrap_or_default().trim().to_lowercase();
        Self {
            buffer_bytes,
            fault_deadline: Duration::from_secs(5),
            outage_timeout: Duration::ZERO,
            spin: Duration::from_micros(50),
            compresses: !["off", "false", "no", "0"].contains(&tier.as_str()),
            always_compresses: tier == "always",
        }
    }
}
