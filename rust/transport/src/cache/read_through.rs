//! The client's requests for blocks that can be fetched from a source, so that only one client in the cluster does so.

use weft_wire::{CLAIMED, CacheHead, CacheOperation};

use super::call::{Call, Wanted};
use super::client::{CacheClient, KeyedSpan, Mode, at_homes};

const UNCOUNTED: u64 = CacheHead::UNCOUNTED_HITS | CacheHead::UNCOUNTED_MISSES;

/// The answer to a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claim {
    /// The caller fetches the block. This is also the result without an answer.
    Granted,
    /// Another client is fetching it.
    Taken,
    /// It is there, with this size.
    Stored(u64),
}

/// In each method, only blocks that are `data` count in the statistics. The others are metadata.
impl CacheClient {
    /// As [`get`](Self::get). A miss is counted only when it is claimed, so the hit rate is what the source is spared.
    pub fn get_fetched(&self, blocks: &[KeyedSpan<'_>], is_data: bool) -> Vec<bool> {
        self.look_up(blocks, if is_data { CacheHead::UNCOUNTED_MISSES } else { UNCOUNTED }, |call, blocks| {
            call.get(blocks)
        })
    }

    /// Claims the fetch of each missing block for `lease_ms`. Storing or removing the block ends the claim. A claim that
    /// `renews` is granted even if there is one.
    pub fn claim(&self, blocks: &[KeyedSpan<'_>], lease_ms: u64, is_data: bool, renews: bool) -> Vec<Claim> {
        let flags = CacheHead::CLAIMS | UNCOUNTED | counted(is_data) | if renews { CacheHead::RENEWS } else { 0 };
        let (lenders, mode) = (self.lenders(), Mode { lasts_ms: lease_ms, ..Mode::with(flags) });
        let step = |call: &mut Call<'_>, blocks: &[Wanted<'_>]| call.sizes(CacheOperation::Find, blocks);
        let claim = |size| match size {
            None => Claim::Granted,
            Some(CLAIMED) => Claim::Taken,
            Some(size) => Claim::Stored(size),
        };
        self.at_lenders(&lenders, at_homes(blocks, &lenders.locations(blocks)), mode, &step)
            .into_iter()
            .map(claim)
            .collect()
    }

    /// Stores blocks by the [policy for datasets](super::admission). Those with a lifetime replace what is there, which
    /// would otherwise get a new one.
    pub fn put_fetched(&self, blocks: &[KeyedSpan<'_>], lasts_ms: u64, is_data: bool) {
        let (lenders, mode) = (self.lenders(), Mode { lasts_ms, ..Mode::with(CacheHead::KEEPS | counted(is_data)) });
        let step = |call: &mut Call<'_>, blocks: &[Wanted<'_>]| call.put(blocks, lasts_ms > 0);
        self.at_lenders(&lenders, at_homes(blocks, &lenders.locations(blocks)), mode, &step);
    }
}

fn counted(is_data: bool) -> u64 {
    if is_data { CacheHead::FROM_SOURCE } else { 0 }
}
