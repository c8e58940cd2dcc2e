//! Checks the grants that borrowers present to this lender.
//!
//! An `open` request presents a grant for one extent. Requests about unflushed writes present one for several extents,
//! so they are answered here too.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use weft_wire::{
    Advert, CACHES_GRANTED, Code, Forwarding, Grant, GrantError, Mode, Refusal, Rights, Unflushed, UnflushedExtents,
    decode_opening,
};

use super::server_state::Shared;
use crate::{Extent, Ticket, WriterAnswer};

/// A grant that was presented and accepted.
pub struct Granted {
    /// The extent it is for.
    pub extent: Arc<Extent>,
    /// Its generation.
    pub generation: u64,
    /// What it allows.
    pub rights: Rights,
    /// Whether it is for indexing an array.
    pub is_shared: bool,
    /// When it expires, in milliseconds of the Unix clock.
    pub expires_at_ms: u64,
    /// The writer that presented it, and the number of that writer's connection.
    pub writer: (u64, u64),
}

impl Shared {
    /// Checks an `open` request: the grant and its expiry, whether the extent exists, and whether a newer holder or a
    /// newer connection of the same writer exists.
    ///
    /// # Errors
    /// The refusal to send.
    pub fn examine(&self, index: u64, incarnation: u64, opening: &[u8]) -> Result<Granted, Refusal> {
        let (writer, epoch, grant) =
            decode_opening(opening).map_err(|cause| Refusal::new(Code::GrantForged, cause.to_string()))?;
        let (grant, extent) = self.extent_of(index, incarnation, grant)?;
        if grant.rights.can_write() {
            extent.leave_detached_readers()?;
            extent.set_writer(writer, epoch)?;
        }
        Ok(Granted {
            extent,
            generation: grant.generation,
            rights: grant.rights,
            is_shared: grant.mode == Mode::Shared,
            expires_at_ms: grant.expires_at_ms,
            writer: (writer, epoch),
        })
    }

    /// Checks a grant for the caches.
    pub fn examine_cache_grant(&self, grant: &[u8]) -> Result<(), Refusal> {
        let grant = self.verified(grant)?;
        if grant.region_id == CACHES_GRANTED {
            return Ok(());
        }
        Err(Refusal::new(Code::GrantForged, format!("the grant is for region {}, not for caches", grant.region_id)))
    }

    /// Checks a grant's signature, cluster and expiry.
    fn verified(&self, grant: &[u8]) -> Result<Grant, Refusal> {
        let grant = self.identity.keyring.verify(grant).map_err(|error| match error {
            GrantError::Malformed(what) => Refusal::new(Code::GrantForged, format!("the grant is malformed: {what}")),
            GrantError::Forged => {
                Refusal::new(Code::GrantForged, "the grant was not signed with this cluster's secret")
            }
        })?;
        if grant.cluster_id != self.identity.cluster_id {
            return Err(Refusal::new(Code::WrongCluster, "the grant belongs to another cluster"));
        }
        still_good(self, grant.expires_at_ms, &grant.region_id)?;
        Ok(grant)
    }

    /// Checks a grant, and finds the extent that it is used for.
    fn extent_of(&self, index: u64, incarnation: u64, grant: &[u8]) -> Result<(Grant, Arc<Extent>), Refusal> {
        let grant = self.verified(grant)?;
        let lost = || lost(self, &grant.region_id, index);
        let index = u32::try_from(index).map_err(|_| lost())?;
        // A restarted lender has a new incarnation and none of its former extents: their memory would read as zeros.
        if incarnation != self.identity.incarnation {
            return Err(lost());
        }
        let extent = self.store.find(&grant.region_id, index).ok_or_else(lost)?;
        // The newest writer fences the older ones when it opens, in case the coordinator's message was late or
        // lost. What an older one did not flush is undone before anything reads it.
        let is_newer =
            matches!(grant.mode, Mode::Exclusive | Mode::Shared) && grant.generation > extent.gate.generation();
        let lowest = if is_newer { grant.generation } else { extent.gate.generation() };
        // An earlier attempt may have raised the generation, and not waited until the older requests had left.
        let is_raised = !is_newer && extent.gate.is_raised() && !extent.has_older_writes(lowest);
        if !is_raised && !self.store.raise_briefly(&grant.region_id, lowest) {
            return Err(Refusal::new(Code::Busy, "requests of an older generation are still in flight; open again"));
        }
        drop(extent.gate.enter(grant.generation)?);
        // Attachments learn of this from the coordinator. An array's grant is given out without waiting for lenders.
        if grant.mode == Mode::Shared && extent.torn.load(Ordering::Acquire) != 0 {
            let detail = "a program that had the array mapped ended during a flush, so it mixes old and new pages; \
                          delete it, or repair it under `region.attach(\"exclusive\", salvage=True)` and call flush()";
            return Err(Refusal::new(Code::FlushInterrupted, detail));
        }
        Ok((grant, extent))
    }

    /// Answers a request of a writer about its unflushed writes.
    pub fn answer_writer(&self, request: Unflushed, payload: &[u8]) -> Result<Vec<u8>, Refusal> {
        let about = UnflushedExtents::decode(payload)?;
        about
            .extents
            .iter()
            .map(|(index, stripes)| {
                let (grant, extent) = self.extent_of(u64::from(*index), about.incarnation, about.grant)?;
                if request != Unflushed::Ask && !grant.rights.can_write() {
                    return Err(read_only(&grant.region_id));
                }
                let _inside = extent.gate.enter(grant.generation)?;
                let answer = extent.answer_writer(request, grant.generation, stripes);
                self.store.watched().add(&extent);
                answer.map(WriterAnswer::byte)
            })
            .collect()
    }

    /// Whether the writes that a question of [`weft_wire::FORWARDING_TOPIC`] is about are forwarded. If not, the ticket is
    /// answered later.
    pub fn is_forwarded(&self, payload: &[u8], ticket: Ticket) -> Result<bool, Refusal> {
        let about = UnflushedExtents::decode(payload)?;
        let [(index, stripes)] = &about.extents[..] else {
            return Err(Refusal::new(Code::TooLarge, "a question about forwarded writes names one extent"));
        };
        let (_, extent) = self.extent_of(u64::from(*index), about.incarnation, about.grant)?;
        Ok(self.store.backlogs.is_forwarded(&extent, Forwarding::mark_of(stripes), ticket))
    }

    /// Answers a message of [`weft_wire::LENGTH_TOPIC`].
    pub fn answer_length(&self, payload: &[u8]) -> Result<Vec<u8>, Refusal> {
        let about = UnflushedExtents::decode(payload)?;
        let [(index, halves)] = &about.extents[..] else {
            return Err(Refusal::new(Code::TooLarge, "a message about an array's length names one extent"));
        };
        let (grant, extent) = self.extent_of(u64::from(*index), about.incarnation, about.grant)?;
        let announced = Forwarding::mark_of(halves);
        if announced.is_some() && !grant.rights.can_write() {
            return Err(read_only(&grant.region_id));
        }
        let _inside = extent.gate.enter(grant.generation)?;
        Ok(extent.raise_length(grant.generation, announced.unwrap_or(0)).to_le_bytes().to_vec())
    }

    /// Answers a request for the digest of a stripe; see [`weft_wire::STRIPE_DIGEST_TOPIC`].
    pub fn answer_digest(&self, payload: &[u8]) -> Result<Vec<u8>, Refusal> {
        let about = UnflushedExtents::decode(payload)?;
        let too_many = || Refusal::new(Code::TooLarge, "a digest can cover at most one stripe of one extent");
        let [(index, stripes)] = &about.extents[..] else { return Err(too_many()) };
        let (grant, extent) = self.extent_of(u64::from(*index), about.incarnation, about.grant)?;
        match stripes[..] {
            [] => Ok(Vec::new()),
            [_] if extent.is_incomplete() || extent.is_lost() => Err(lost(self, &grant.region_id, (*index).into())),
            [stripe] => Ok(extent.digest(stripe)?.to_le_bytes().to_vec()),
            _ => Err(too_many()),
        }
    }
}

/// Refuses a grant that has expired.
pub fn still_good(shared: &Shared, expires_at_ms: u64, region_id: &str) -> Result<(), Refusal> {
    let now_ms = (shared.now_ms)();
    if now_ms < expires_at_ms {
        return Ok(());
    }
    let late_s = (now_ms - expires_at_ms) / 1_000;
    Err(Refusal::new(
        Code::GrantExpired,
        format!(
            "by the clock of {}, the grant for region {region_id} expired {late_s} s ago; renew the attachment, or \
             attach the region again; if the grant is new, synchronize that clock with the coordinator's",
            shared.identity.name
        ),
    ))
}

/// The refusal for a write by an attachment that may only read.
pub fn read_only(region_id: &str) -> Refusal {
    let detail = format!("this attachment of region {region_id} is read-only; attach it as exclusive to write");
    Refusal::new(Code::ReadOnly, detail)
}

/// The refusal for an extent that this server does not hold.
pub fn lost(shared: &Shared, region_id: &str, index: u64) -> Refusal {
    let name = &shared.identity.name;
    let detail = if Advert::buffer_of(region_id).is_some() {
        format!("{name} has deregistered this buffer, or has restarted since it advertised it; ask it for a new advert")
    } else {
        format!(
            "{name} does not hold extent {index} of region {region_id}: the node was restarted, or it released the \
             extent; its data is lost"
        )
    };
    Refusal::new(Code::ExtentLost, detail)
}
