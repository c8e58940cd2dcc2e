//! What the pager is started with.

use std::time::Duration;

use weft_run_protocol::Token;

/// The options of `weft run`.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// What processes must present.
    pub token: Token,
    /// What they are answered with.
    pub proof: Token,
    /// `--local`, which is the first budget.
    pub local_bytes: u64,
    /// Whether the job may get regions on lenders.
    pub has_lenders: bool,
    /// Whether it may get them on a disk.
    pub has_disk: bool,
    /// `--outage-timeout`.
    pub outage_timeout: Duration,
    /// From 1 to 8.
    pub shards: usize,
}
