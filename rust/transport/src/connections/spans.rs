//! Treats a list of spans as one run of bytes.

use weft_sys::memory::Span;

/// The total size of the spans.
pub fn spans_bytes(spans: &[Span]) -> usize {
    spans.iter().map(|span| span.len()).sum()
}

/// Bytes `from..to` of `spans`, as parts of them.
pub fn parts<'a>(spans: impl IntoIterator<Item = &'a Span>, from: usize, to: usize) -> impl Iterator<Item = Span> {
    let positions = spans.into_iter().scan(0, move |end, span| {
        let start = *end;
        *end += span.len();
        (start < to).then_some((start, *end, span))
    });
    positions.filter(move |(_, end, _)| *end > from).map(move |(start, end, span)| {
        let first = from.max(start);
        span.part(first - start, to.min(end) - first).expect("within the span")
    })
}

/// Fills the span with zeros, for an answer that is zero and brings no bytes.
pub fn zero(span: Span) {
    const ZEROS: [u8; 4096] = [0; 4096];
    let mut done = 0;
    while done < span.len() {
        let len = (span.len() - done).min(ZEROS.len());
        span.part(done, len).expect("within the span").copy_from(&ZEROS[..len]);
        done += len;
    }
}

/// Fills `into` from many spans, after skipping `skip` bytes.
pub fn gather(from: &[Span], skip: usize, into: Span) {
    let mut done = 0;
    for source in parts(from, skip, skip + into.len()) {
        source.copy_span_to(into.part(done, source.len()).expect("within the target"));
        done += source.len();
    }
    assert!(done == into.len(), "the spans hold fewer bytes than their request said");
}

/// Copies `from` into many spans, after skipping `skip` bytes.
pub fn scatter(from: Span, into: &[Span], skip: usize) {
    let mut done = 0;
    for target in parts(into, skip, skip + from.len()) {
        from.part(done, target.len()).expect("within the source").copy_span_to(target);
        done += target.len();
    }
    assert!(done == from.len(), "the spans hold fewer bytes than the answer");
}
