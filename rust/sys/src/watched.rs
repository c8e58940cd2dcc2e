//! Whether a range of this process's memory is registered with a userfaultfd.

use std::io;
use std::io::BufRead;

use crate::memory::Span;

/// Whether any part of `span` is registered with a userfaultfd, of this process or of an external pager.
///
/// # Errors
/// `InvalidInput` if part of the range is not mapped; any error of reading `/proc`.
pub fn by_userfaultfd(span: Span) -> io::Result<bool> {
    let (first, last) = (span.base() as usize, span.base() as usize + span.len());
    let mut covered = 0;
    let mut inside = false;
    for line in io::BufReader::new(std::fs::File::open("/proc/self/smaps")?).lines() {
        let line = line?;
        if let Some((start, end)) = bounds(&line) {
            inside = start < last && first < end;
            if inside {
                covered += end.min(last) - start.max(first);
            }
        } else if inside && line.starts_with("VmFlags:") {
            // um: missing pages, uw: write protection, ui: minor faults.
            if line.split_ascii_whitespace().any(|flag| matches!(flag, "um" | "uw" | "ui")) {
                return Ok(true);
            }
        }
    }
    if covered == span.len() {
        Ok(false)
    } else {
        Err(io::Error::new(io::ErrorKind::InvalidInput, "a part of the range is not mapped"))
    }
}

/// The address range in the first line of a mapping, `start-end rights …` in hexadecimal.
pub(crate) fn bounds(line: &str) -> Option<(usize, usize)> {
    let (start, end) = line.split_ascii_whitespace().next()?.split_once('-')?;
    Some((usize::from_str_radix(start, 16).ok()?, usize::from_str_radix(end, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::Mapping;

    #[test]
    fn only_registered_memory_is_reported() {
        let mapping = Mapping::anonymous(4 << 12, true).unwrap();
        assert!(!by_userfaultfd(mapping.span()).unwrap());
        // SAFETY: it is never accessed. Memory that was just unmapped would not do: another test may map it again.
        let unmapped = unsafe { Span::from_raw(std::ptr::without_provenance_mut(1 << 12), 1 << 12) };
        assert!(by_userfaultfd(unmapped).is_err());
    }
}
