//! What a server sends back for a request.

use std::sync::Arc;

use weft_cuda::Staged;
use weft_sys::memory::{Span, Spans};
use weft_wire::{Header, Kind, Refusal};

use super::gpu_payload::GpuAnswer;
use crate::Extent;
use crate::cache::pages::Block;

/// What to send back.
pub enum Answer {
    /// A head and a small body.
    Frame(Header, Vec<u8>),
    /// A head and bytes directly from an extent, sent only while `generation` is still admitted.
    Bytes {
        /// The head.
        header: Header,
        /// The memory to send, in order.
        parts: Spans,
        /// Keeps the memory alive.
        extent: Arc<Extent>,
        /// The generation with which the extent was opened.
        generation: u64,
    },
    /// A head and bytes directly from blocks of a cache.
    Blocks {
        /// The head.
        header: Header,
        /// The memory to send, in order.
        parts: Spans,
        /// Keep the memory in place.
        blocks: Vec<Arc<Block>>,
    },
    /// A head and the first part of the bytes, which were copied out of a GPU; the rest follows.
    FromGpu {
        /// The head.
        header: Header,
        /// The bytes, in `buffer`.
        part: Span,
        /// Keeps them in place.
        buffer: Arc<Staged>,
        /// The parts that follow.
        rest: Box<GpuAnswer>,
    },
    /// Nothing yet: the thread that takes the message from the inbox answers it.
    Later,
    /// A refusal; the connection stays open.
    Refuse(Refusal),
    /// A refusal, after which the connection is closed.
    RefuseAndClose(Refusal),
}

impl Answer {
    /// The reply to a request, with this body.
    pub fn reply(request: u64, body: Vec<u8>) -> Self {
        Self::Frame(Header { length: body.len() as u64, ..Header::new(Kind::Reply, request) }, body)
    }
}
