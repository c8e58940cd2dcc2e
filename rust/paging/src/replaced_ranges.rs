//! Divides paged memory at the ranges over which a program has mapped something else.

/// A part of a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part {
    /// Its first offset.
    pub from: u64,
    /// The offset after it.
    pub to: u64,
    /// Whether it still is paged memory.
    pub is_ours: bool,
}

/// The parts of `from..to`, in order. Each `replaced` range overlaps it.
pub fn divide(from: u64, to: u64, mut replaced: Vec<(u64, u64)>) -> Vec<Part> {
    replaced.sort_unstable();
    let (mut parts, mut at) = (Vec::new(), from);
    for (start, end) in replaced {
        let (start, end) = (start.max(at), end.min(to));
        if at < start {
            parts.push(Part { from: at, to: start, is_ours: true });
        }
        if start < end {
            parts.push(Part { from: start, to: end, is_ours: false });
            at = end;
        }
    }
    if at < to {
        parts.push(Part { from: at, to, is_ours: true });
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_divided_at_replaced_parts() {
        let divided = |from, to, replaced: &[(u64, u64)]| {
            divide(from, to, replaced.to_vec())
                .iter()
                .map(|part| (part.from, part.to, part.is_ours))
                .collect::<Vec<_>>()
        };
        assert_eq!(divided(0, 9, &[]), [(0, 9, true)]);
        assert_eq!(divided(2, 9, &[(6, 8), (0, 3)]), [(2, 3, false), (3, 6, true), (6, 8, false), (8, 9, true)]);
        assert_eq!(divided(0, 9, &[(0, 5), (5, 12), (2, 4)]), [(0, 5, false), (5, 9, false)]);
    }
}
