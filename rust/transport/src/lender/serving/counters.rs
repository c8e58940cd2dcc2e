//! The counters of a server since it started. `weft status` or the metrics show every one.

use std::sync::atomic::{AtomicU64, Ordering};

use weft_wire::Code;

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident),* $(,)?) => {
        /// Monotonic counters, readable at any time.
        #[derive(Debug, Default)]
        pub struct Counters {
            $($(#[$doc])* pub $name: AtomicU64,)*
            refused: [AtomicU64; Code::ALL.len()],
        }

        impl Counters {
            /// Every counter with its name; refusals by code.
            pub fn list(&self) -> Vec<(String, u64)> {
                let mut list = vec![$((stringify!($name).to_owned(), self.$name.load(Ordering::Relaxed)),)*];
                for (code, count) in Code::ALL.iter().zip(&self.refused) {
                    list.push((format!("refused_{}", code.name()), count.load(Ordering::Relaxed)));
                }
                list
            }
        }
    };
}

counters! {
    /// Connections accepted.
    connections_accepted,
    /// Connections that ended.
    connections_closed,
    /// Connections rejected because the table was full.
    connections_turned_away,
    /// Connections closed because a frame or an answer was not finished in time.
    connections_stalled,
    /// Connections ended because TLS failed.
    tls_refused,
    /// Connections ended because a checksum or TLS found corrupted bytes, in either direction.
    connections_corrupted,
    /// Grants opened.
    grants_opened,
    /// Reads answered.
    reads,
    /// Bytes sent in answers to reads.
    read_bytes,
    /// Pages answered as zero, without bytes.
    zero_pages,
    /// Writes completed.
    writes,
    /// Bytes received by writes.
    write_bytes,
    /// Messages accepted, pings included.
    messages,
}

impl Counters {
    /// Counts a refusal.
    pub fn refuse(&self, code: Code) {
        self.refused[code as usize - 1].fetch_add(1, Ordering::Relaxed);
    }

    /// Refusals with this code.
    pub fn refused(&self, code: Code) -> u64 {
        self.refused[code as usize - 1].load(Ordering::Relaxed)
    }

    pub(crate) fn add(counter: &AtomicU64, count: u64) {
        counter.fetch_add(count, Ordering::Relaxed);
    }
}
