//! Decides where pages go after a write has failed. Its buffers are still there, and wait for sectors in another region.

use std::time::Duration;

use weft_sys::clock;

use super::Storage;
use super::writer::Failure;

/// For so long after a lender was unreachable, new pages go to new regions. Each of the old ones would take seconds to fail.
const SUSPENSION: Duration = Duration::from_secs(60);

impl Storage {
    pub(super) fn give_up(&mut self, Failure { region, error, is_unreachable }: Failure) {
        self.regions.sectors.retire(region);
        if self.files.contains_key(&region) {
            self.disk_failures.extend(error.filter(|error| !error.temporary));
            return;
        }
        self.lender_failure = Some(error.map(|error| error.to_string()).unwrap_or_default());
        if is_unreachable && self.has_disk {
            self.suspended_since = Some(clock::now());
            self.leases.keys().for_each(|number| self.regions.sectors.suspend(*number));
        }
    }

    /// Also if there is no other space.
    pub(super) fn resume_lenders_if_due(&mut self) {
        let is_scarce = self.is_scarce();
        if self.suspended_since.take_if(|since| is_scarce || clock::since(*since) > SUSPENSION).is_some() {
            self.leases.keys().for_each(|number| self.regions.sectors.resume(*number));
        }
    }
}
