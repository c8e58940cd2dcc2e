//! Decides what a server does with a request. No payload is moved here.
//!
//! A [`Session`] holds what one connection has proved and opened. A frame is checked by its header and ranges before
//! its payload is received, so that bytes that will be refused are never stored.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use weft_sys::memory::Spans;
use weft_wire::{
    CACHE_GRANT_TOPIC, CACHE_PROBE_BYTES, CACHE_PROBE_TAG, CACHE_PROBE_TOPIC, CacheOperation, ClientHello, ClientProof,
    Code, ENCRYPTION_REQUIRED, FEATURE_CHECKSUMS, FEATURE_COMPRESSION, FEATURE_DUPLEX, FEATURE_LENGTHS,
    FEATURE_POSTCARD, FEATURE_STRIDES, FEATURES_ALWAYS, FORWARDING_TOPIC, Flags, Forwarding, Header, Hello, Kind,
    LENGTH_TOPIC, PAGE_BYTES, PLUGIN_TOPIC, RESERVED_BLOCKS, Range, Refusal, Rights, SPARSE_PAGES_MAX, STRIPE_BYTES,
    STRIPE_DIGEST_TOPIC, ServerHello, Stride, UNENCRYPTED_PEERS_TOPIC, Unflushed, range_version_mismatch,
};

use super::Counters;
use super::admitted::Admitted;
use super::answer::Answer;
use super::grants::{lost, read_only, still_good};
use super::inbox::{Message, MessageSink, SideChannel, Ticket};
use super::incoming_writes::{Landing, Target};
use super::server_state::Shared;
use super::strided_writes::StridedLanding;
use super::without_rdma::RESERVED_TOPICS;
use crate::cache::serving::CacheSession;
use crate::{Compression, Extent, Keys, PageState, PeerIdentity};

/// Most grants one connection may have open: every extent of a large region, for the attachments of a few processes.
const HANDLES_MAX: usize = 16_384;

enum Stage {
    Fresh,
    Challenged { client: ClientHello, server: ServerHello },
    Known(PeerIdentity),
}

struct Handle {
    extent: Weak<Extent>,
    region_id: Arc<str>,
    index: u32,
    generation: u64,
    rights: Rights,
    is_shared: bool,
    expires_at_ms: u64,
    writer: u64,
    epoch: u64,
}

/// What to do with a frame's payload.
pub enum Intake {
    /// Collect it, then call [`Session::collected`].
    Collect,
    /// There is none: send this answer.
    Answer(Answer),
    /// Receive it into an extent.
    Land(Target),
    /// Receive it into the blocks that the session has reserved.
    Fill,
    /// Receive and drop it, then refuse.
    Discard(Refusal),
}

/// What one connection has proved and opened.
pub struct Session {
    event_loop: usize,
    connection: u64,
    stage: Stage,
    /// The keys of the secret that the peer has named.
    keys: Option<Arc<Keys>>,
    handles: Vec<Handle>,
    /// Whether the connection is under TLS.
    pub is_encrypted: bool,
    /// What both sides support.
    features: u64,
    has_cache_grant: bool,
    /// Its unfinished request for blocks.
    pub cache: CacheSession,
    side_channel: Option<Box<dyn SideChannel>>,
}

impl Session {
    /// The session of a new connection `connection` in loop `event_loop`.
    pub fn new(event_loop: usize, connection: u64) -> Self {
        Self {
            event_loop,
            connection,
            stage: Stage::Fresh,
            keys: None,
            handles: Vec::new(),
            is_encrypted: false,
            features: 0,
            has_cache_grant: false,
            cache: CacheSession::default(),
            side_channel: None,
        }
    }

    /// Whether the peer proved the secret.
    pub fn is_known(&self) -> bool {
        matches!(self.stage, Stage::Known(_))
    }

    /// The name of the peer, which is empty until it has proved the secret.
    pub fn peer_name(&self) -> &str {
        if let Stage::Known(peer) = &self.stage { &peer.name } else { "" }
    }

    /// Whether no hello was answered yet.
    pub fn is_fresh(&self) -> bool {
        matches!(self.stage, Stage::Fresh)
    }

    /// Whether the handshake has agreed on a feature.
    pub fn has(&self, feature: u64) -> bool {
        self.features & feature != 0
    }

    /// The keys for this connection. The peer's first hello selects them, for TLS and for the proofs alike.
    pub fn keys(&mut self, shared: &Shared, hello: &Header) -> Arc<Keys> {
        Arc::clone(self.keys.get_or_insert_with(|| shared.identity.keyring.for_peer(hello.offset)))
    }

    /// The serial number of the secret that the peer has named.
    pub fn secret_serial(&self) -> u64 {
        self.keys.as_ref().map_or(0, |keys| keys.serial)
    }

    /// Whether the peer's secret has been retired since it connected.
    pub fn is_revoked(&self, shared: &Shared) -> bool {
        self.keys.as_ref().is_some_and(|keys| shared.identity.keyring.is_retired(keys.serial))
    }

    /// Whether the peer must open another connection by now: an encrypted one, or one with the new secret.
    pub fn must_reconnect(&self, shared: &Shared) -> bool {
        self.is_revoked(shared) || (!self.is_encrypted && self.is_known() && shared.identity.encryption.is_required())
    }

    /// Checks a frame by its header and ranges.
    pub fn check_frame(&self, shared: &Shared, header: &Header, ranges: Vec<Range>) -> Intake {
        if !self.is_known() && header.kind != Kind::Hello {
            return Intake::Answer(Answer::RefuseAndClose(Refusal::new(
                Code::NotAuthenticated,
                "a connection must start with a handshake; authenticate with the cluster's secret first",
            )));
        }
        match header.kind {
            Kind::Hello if self.is_known() => Intake::Answer(Answer::RefuseAndClose(Refusal::new(
                Code::BadFrame,
                "the handshake is already complete",
            ))),
            Kind::Hello | Kind::Open | Kind::Message => Intake::Collect,
            Kind::Read => Intake::Answer(self.read(shared, header, ranges).unwrap_or_else(Answer::Refuse)),
            Kind::Write if header.is_fill() => {
                Intake::Answer(self.fill(shared, header, ranges).unwrap_or_else(Answer::Refuse))
            }
            Kind::Write if header.handle == RESERVED_BLOCKS => {
                self.cache.check_write(header.length).map_or_else(Intake::Discard, |()| Intake::Fill)
            }
            Kind::Write => self.write(shared, header, ranges).map_or_else(Intake::Discard, Intake::Land),
            Kind::Credit | Kind::Cancel => Intake::Answer(Answer::Refuse(Refusal::new(
                Code::NotSupported,
                "this lane responds in order and needs no credits; there is nothing to cancel",
            ))),
            Kind::Reply | Kind::Refusal => Intake::Answer(Answer::RefuseAndClose(Refusal::new(
                Code::BadFrame,
                "a response was sent to the server side",
            ))),
        }
    }

    /// Answers a frame whose payload was collected.
    pub fn collected(&mut self, shared: &Shared, header: &Header, payload: Vec<u8>) -> Answer {
        match header.kind {
            Kind::Hello => self.hello(shared, header, &payload).unwrap_or_else(Answer::RefuseAndClose),
            Kind::Open => self.open(shared, header, &payload).unwrap_or_else(Answer::Refuse),
            _ => self.message(shared, header, payload).unwrap_or_else(Answer::Refuse),
        }
    }

    fn hello(&mut self, shared: &Shared, header: &Header, payload: &[u8]) -> Result<Answer, Refusal> {
        let (identity, keys) = (&shared.identity, self.keys(shared, header));
        match std::mem::replace(&mut self.stage, Stage::Fresh) {
            Stage::Fresh if !self.is_encrypted && identity.encryption.is_required() => Err(Refusal::new(
                Code::TlsMismatch,
                format!("{ENCRYPTION_REQUIRED}, so {} accepts only TLS; upgrade Weft on this machine", identity.name),
            )),
            Stage::Fresh if header.tag == Hello::Client as u64 => {
                let client = ClientHello::decode(payload)?;
                if client.cluster_id != identity.cluster_id {
                    return Err(Refusal::new(
                        Code::WrongCluster,
                        format!(
                            "{} serves another cluster, or has a different secret; check WEFT_COORDINATOR and \
                             WEFT_SECRET on both machines",
                            identity.name
                        ),
                    ));
                }
                let mut nonce = [0u8; 32];
                if let Err(error) = weft_sys::random::fill(&mut nonce) {
                    return Err(Refusal::new(Code::Internal, format!("cannot get random bytes: {error}")));
                }
                let server = ServerHello::prove(&keys.hello_key, &client, nonce, identity.incarnation, &identity.name);
                let body = server.encode();
                self.stage = Stage::Challenged { client, server };
                let mut reply = Header::new(Kind::Hello, header.request);
                reply.tag = Hello::Server as u64;
                reply.length = body.len() as u64;
                Ok(Answer::Frame(reply, body))
            }
            Stage::Challenged { client, server } if header.tag == Hello::Proof as u64 => {
                let proof = ClientProof::decode(payload)?;
                if !proof.verifies(&keys.hello_key, &client, &server) {
                    return Err(Refusal::new(
                        Code::WrongSecret,
                        "the proof does not match the cluster's secret; give both machines the same WEFT_SECRET",
                    ));
                }
                if header.offset & (FEATURE_DUPLEX | FEATURE_POSTCARD) == FEATURE_DUPLEX {
                    let detail = range_version_mismatch("this pager", &format!("node {}", identity.name));
                    return Err(Refusal::new(Code::UnsupportedVersion, detail));
                }
                let supported = FEATURES_ALWAYS
                    | FEATURE_POSTCARD
                    | FEATURE_STRIDES
                    | FEATURE_LENGTHS
                    | if shared.duplexes.is_open() { FEATURE_DUPLEX } else { 0 }
                    | if identity.compression == Compression::Off { 0 } else { FEATURE_COMPRESSION }
                    | if identity.has_checksums && !self.is_encrypted { FEATURE_CHECKSUMS } else { 0 };
                self.features = header.offset & supported;
                Counters::add(&shared.counters.connections_corrupted, header.handle);
                self.stage = Stage::Known(PeerIdentity { name: client.name, incarnation: client.incarnation });
                Ok(Answer::Frame(
                    Header { offset: self.features, ..Header::new(Kind::Reply, header.request) },
                    Vec::new(),
                ))
            }
            _ => Err(Refusal::new(Code::BadFrame, "this hello is out of order")),
        }
    }

    fn open(&mut self, shared: &Shared, header: &Header, payload: &[u8]) -> Result<Answer, Refusal> {
        let granted = shared.examine(header.offset, header.tag, payload)?;
        if self.handles.len() == HANDLES_MAX {
            return Err(Refusal::new(Code::TooLarge, format!("{HANDLES_MAX} grants are open on this connection")));
        }
        let mut reply = Header::new(Kind::Reply, header.request);
        reply.offset = granted.extent.size_bytes();
        reply.tag = granted.generation;
        self.handles.push(Handle {
            extent: Arc::downgrade(&granted.extent),
            region_id: Arc::clone(&granted.extent.region_id),
            index: granted.extent.index,
            generation: granted.generation,
            rights: granted.rights,
            is_shared: granted.is_shared,
            expires_at_ms: granted.expires_at_ms,
            writer: granted.writer.0,
            epoch: granted.writer.1,
        });
        Counters::add(&shared.counters.grants_opened, 1);
        reply.handle = self.handles.len() as u64;
        Ok(Answer::Frame(reply, Vec::new()))
    }

    fn message(&mut self, shared: &Shared, header: &Header, payload: Vec<u8>) -> Result<Answer, Refusal> {
        let Stage::Known(peer) = &self.stage else { unreachable!("only known peers may send messages") };
        Counters::add(&shared.counters.messages, 1);
        if let Some(operation) = CacheOperation::of_topic(header.tag) {
            if !self.has_cache_grant {
                return Err(Refusal::new(
                    Code::GrantForged,
                    "caches need a grant, which requires the cluster's secret",
                ));
            }
            return self.cache.answer(shared.store.caches(), operation, header.request, &payload);
        }
        if header.tag == CACHE_PROBE_TOPIC {
            let (tag, length) = (CACHE_PROBE_TAG, CACHE_PROBE_BYTES as u64);
            let reply = Header { tag, length, ..Header::new(Kind::Reply, header.request) };
            return Ok(Answer::Frame(reply, vec![0; CACHE_PROBE_BYTES]));
        }
        if header.tag == CACHE_GRANT_TOPIC {
            shared.examine_cache_grant(&payload)?;
            self.has_cache_grant = true;
            return Ok(Answer::reply(header.request, Vec::new()));
        }
        if header.tag == UNENCRYPTED_PEERS_TOPIC {
            return Ok(Answer::reply(header.request, Vec::new()));
        }
        if let Some(request) = Unflushed::of_topic(header.tag) {
            return Ok(Answer::reply(header.request, shared.answer_writer(request, &payload)?));
        }
        if header.tag == STRIPE_DIGEST_TOPIC {
            return Ok(Answer::reply(header.request, shared.answer_digest(&payload)?));
        }
        if header.tag == LENGTH_TOPIC {
            return Ok(Answer::reply(header.request, shared.answer_length(&payload)?));
        }
        if header.tag == FORWARDING_TOPIC {
            let ticket = Ticket { event_loop: self.event_loop, connection: self.connection, request: header.request };
            let is_done = shared.is_forwarded(&payload, ticket)?;
            return Ok(if is_done { Answer::reply(header.request, Forwarding::Done.encode()) } else { Answer::Later });
        }
        if header.tag == PLUGIN_TOPIC {
            return self.pass_to_side_channel(shared, header.request, &payload);
        }
        if header.tag != 0 {
            let ticket = header.flags.has(Flags::ANSWER).then_some(Ticket {
                event_loop: self.event_loop,
                connection: self.connection,
                request: header.request,
            });
            let message = Message {
                sender: peer.name.clone(),
                incarnation: peer.incarnation,
                topic: header.tag,
                payload,
                ticket,
            };
            let own = |sink: &&Arc<dyn MessageSink>| !RESERVED_TOPICS.contains(&header.tag) && sink.takes(header.tag);
            if let Some(sink) = shared.sink.as_ref().filter(own) {
                let answer = sink.take(message)?;
                return Ok(Answer::reply(header.request, if ticket.is_some() { answer } else { Vec::new() }));
            }
            shared.put(message)?;
            if ticket.is_some() {
                return Ok(Answer::Later);
            }
        }
        Ok(Answer::reply(header.request, Vec::new()))
    }

    /// Whether its side channel is moving payload.
    pub fn is_offloaded(&self) -> bool {
        self.side_channel.as_ref().is_some_and(|channel| channel.is_busy())
    }

    fn pass_to_side_channel(&mut self, shared: &Shared, request: u64, message: &[u8]) -> Result<Answer, Refusal> {
        let channel = self.side_channel.take().or_else(|| shared.sink.as_ref()?.side_channel());
        let mut channel =
            channel.ok_or_else(|| Refusal::new(Code::NotSupported, "this server loads no network plugin"))?;
        let ticket = Ticket { event_loop: self.event_loop, connection: self.connection, request };
        let answer =
            channel.take(message, ticket, &|is_write, handle, ranges| self.admit(shared, is_write, handle, ranges));
        self.side_channel = Some(channel);
        Ok(answer?.map_or(Answer::Later, |answer| Answer::reply(request, answer)))
    }

    /// Checks a read or write whose payload a side channel carries.
    fn admit(&self, shared: &Shared, is_write: bool, handle: u64, ranges: &[Range]) -> Result<Admitted, Refusal> {
        let (handle, extent) = self.handle(shared, &Header { handle, ..Header::new(Kind::Read, 0) })?;
        if !extent.is_buffer() {
            return Err(Refusal::new(Code::NotSupported, "the pages of regions are served over TCP only"));
        }
        if is_write && !handle.rights.can_write() {
            return Err(read_only(&handle.region_id));
        }
        let spans = ranges.iter().map(|range| extent.part(*range)).collect::<Result<_, _>>()?;
        let writer = is_write.then_some((handle.writer, handle.epoch));
        let admitted = Admitted { extent, generation: handle.generation, writer, spans };
        admitted.access(|_| ())?;
        let (length, counters) = (ranges.iter().map(|range| range.length).sum(), &shared.counters);
        Counters::add(&admitted.extent.requested_bytes, length);
        Counters::add(if is_write { &counters.writes } else { &counters.reads }, 1);
        Counters::add(if is_write { &counters.write_bytes } else { &counters.read_bytes }, length);
        Ok(admitted)
    }

    /// The extent behind a handle, and its permitted use.
    fn handle(&self, shared: &Shared, header: &Header) -> Result<(&Handle, Arc<Extent>), Refusal> {
        let handle = usize::try_from(header.handle)
            .ok()
            .and_then(|number| number.checked_sub(1))
            .and_then(|index| self.handles.get(index))
            .ok_or_else(|| Refusal::new(Code::UnknownHandle, format!("handle {} is unknown", header.handle)))?;
        still_good(shared, handle.expires_at_ms, &handle.region_id)?;
        let extent = handle
            .extent
            .upgrade()
            .filter(|extent| !extent.is_released() && !extent.is_lost())
            .ok_or_else(|| lost(shared, &handle.region_id, handle.index.into()))?;
        Ok((handle, extent))
    }

    fn read(&self, shared: &Shared, header: &Header, ranges: Vec<Range>) -> Result<Answer, Refusal> {
        let (handle, extent) = self.handle(shared, header)?;
        let generation = handle.generation;
        drop(extent.gate.enter(generation)?);
        if extent.is_incomplete() {
            let detail = format!("extent {} of region {} is incomplete on this node", extent.index, extent.region_id);
            return Err(Refusal::new(Code::ExtentLost, detail));
        }
        let mut reply = Header::new(Kind::Reply, header.request);
        let mut parts = Spans::with_capacity(ranges.len().max(1));
        if header.flags.has(Flags::SPARSE) {
            sparse(&extent, header, &ranges, &mut reply, &mut parts)?;
        } else {
            let single = [Range { offset: header.offset, length: header.length }];
            let ranges = if header.count == 0 { &single[..] } else { &ranges };
            let mut zero = true;
            for range in ranges {
                if range.length == 0 {
                    return Err(Refusal::new(Code::OutOfRange, "a read must cover at least one byte"));
                }
                parts.push(extent.part(*range)?);
                zero = zero && extent.is_zero(*range);
            }
            if zero {
                reply.flags = Flags::ZERO;
                parts.clear();
                Counters::add(&shared.counters.zero_pages, header.length.div_ceil(PAGE_BYTES));
            } else {
                ranges.iter().try_for_each(|range| extent.verify(*range))?;
                reply.length = header.length;
            }
        }
        Counters::add(&extent.requested_bytes, header.length);
        shared.store.watched().add(&extent);
        Counters::add(&shared.counters.reads, 1);
        Counters::add(&shared.counters.read_bytes, reply.length);
        if header.flags.has(Flags::SPARSE) {
            Counters::add(&shared.counters.zero_pages, reply.tag.count_ones().into());
        }
        Ok(Answer::Bytes { header: reply, parts, extent, generation })
    }

    fn fill(&self, shared: &Shared, header: &Header, ranges: Vec<Range>) -> Result<Answer, Refusal> {
        // The other connections of this loop wait meanwhile.
        if header.length > STRIPE_BYTES {
            return Err(Refusal::new(Code::TooLarge, format!("one request can fill at most {STRIPE_BYTES} bytes")));
        }
        let target = self.write(shared, header, ranges)?;
        if target.extent.is_on_gpu() {
            return Err(Refusal::new(Code::NotSupported, "GPU memory cannot be filled; send the bytes"));
        }
        let pattern = header.tag.to_le_bytes();
        match target.stride {
            Some(stride) => StridedLanding::new(target, stride).fill(pattern)?,
            None => Landing::new(target).fill(pattern)?,
        }
        Counters::add(&shared.counters.writes, 1);
        Ok(Answer::reply(header.request, Vec::new()))
    }

    fn write(&self, shared: &Shared, header: &Header, ranges: Vec<Range>) -> Result<Target, Refusal> {
        let (handle, extent) = self.handle(shared, header)?;
        if !handle.rights.can_write() {
            return Err(read_only(&handle.region_id));
        }
        drop(extent.gate.enter(handle.generation)?);
        Counters::add(&extent.requested_bytes, header.length);
        shared.store.watched().add(&extent);
        let stride = header.flags.has(Flags::STRIDED).then(|| checked_stride(header, &extent)).transpose()?;
        let ranges =
            if header.count == 0 { vec![Range { offset: header.offset, length: header.length }] } else { ranges };
        for range in &ranges {
            if range.length == 0 {
                return Err(Refusal::new(Code::OutOfRange, "a write must cover at least one byte"));
            }
            extent.part(stride.map_or(*range, |stride| stride.covered(*range)))?;
        }
        let writer = (handle.writer, handle.epoch);
        extent.check_writer(writer.0, writer.1)?;
        if handle.rights.is_forwarded() {
            extent.has_followers.store(true, Ordering::SeqCst);
        }
        let backlogs = handle.is_shared.then(|| Arc::clone(&shared.store.backlogs));
        Ok(Target { extent, generation: handle.generation, ranges, stride, writer, backlogs, has_stored: false.into() })
    }
}

/// The stride of a write that has one.
fn checked_stride(header: &Header, extent: &Extent) -> Result<Stride, Refusal> {
    let stride = Stride::decode(header.offset)?;
    if header.count == 0 {
        return Err(Refusal::new(Code::OutOfRange, "a strided write needs a list of ranges"));
    }
    // The other connections of this loop wait meanwhile.
    if header.length > stride.bytes_within(STRIPE_BYTES) {
        return Err(Refusal::new(Code::TooLarge, format!("a strided write can cover at most {STRIPE_BYTES} bytes")));
    }
    if extent.is_on_gpu() {
        return Err(Refusal::new(Code::NotSupported, "GPU memory takes no strided writes; send a range for each run"));
    }
    Ok(stride)
}

/// Builds a sparse answer: a bitmap of the zero pages, and the memory of the others.
fn sparse(
    extent: &Extent,
    header: &Header,
    ranges: &[Range],
    reply: &mut Header,
    parts: &mut Spans,
) -> Result<(), Refusal> {
    let pages = header.length / PAGE_BYTES;
    let aligned = header.offset.is_multiple_of(PAGE_BYTES) && header.length.is_multiple_of(PAGE_BYTES);
    if !ranges.is_empty() || !aligned || pages == 0 || pages > SPARSE_PAGES_MAX {
        return Err(Refusal::new(
            Code::OutOfRange,
            format!("a sparse read covers one run of 1 to {SPARSE_PAGES_MAX} whole pages"),
        ));
    }
    extent.part(Range { offset: header.offset, length: header.length })?;
    let first = header.offset / PAGE_BYTES;
    let mut zero_map = 0u64;
    let mut run_started: Option<u64> = None;
    let mut close_run = |started: Option<u64>, end: u64| -> Result<(), Refusal> {
        let Some(started) = started else { return Ok(()) };
        let run = Range { offset: header.offset + started * PAGE_BYTES, length: (end - started) * PAGE_BYTES };
        parts.push(extent.part(run)?);
        extent.verify(run)
    };
    for page in 0..pages {
        match extent.page(first + page) {
            PageState::Present => run_started = run_started.or(Some(page)),
            PageState::Zero => {
                zero_map |= 1 << page;
                close_run(run_started.take(), page)?;
            }
            PageState::Elsewhere => {
                return Err(Refusal::new(
                    Code::ExtentLost,
                    format!("page {} of this window is held by another node", first + page),
                ));
            }
        }
    }
    close_run(run_started, pages)?;
    reply.flags =
        if zero_map.count_ones() == u32::try_from(pages).expect("at most 64") { Flags::ZERO } else { Flags::SPARSE };
    reply.tag = zero_map;
    reply.length = (pages - u64::from(zero_map.count_ones())) * PAGE_BYTES;
    Ok(())
}
