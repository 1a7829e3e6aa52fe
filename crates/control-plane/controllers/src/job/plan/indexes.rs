//! Sets of completion indexes, written as Kubernetes writes them: `0,3-5,7`.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

/// The largest index that is read; the API allows 100,000 completions.
const INDEX_MAX: u32 = 1_000_000;

/// Parses a set, skipping invalid parts.
pub(super) fn parse(text: &str) -> BTreeSet<u32> {
    ranges(text).flatten().collect()
}

/// The valid parts of a set, without expanding them.
pub(super) fn ranges(text: &str) -> impl Iterator<Item = RangeInclusive<u32>> {
    text.split(',').map(str::trim).filter_map(|part| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let first = first.parse().ok()?;
        let last = last.parse().ok()?;
        (first <= last && last <= INDEX_MAX).then_some(first..=last)
    })
}

/// Formats a set. A run of two is written `0,1`, not as a range.
pub(super) fn format(set: &BTreeSet<u32>) -> String {
    let mut runs: Vec<(u32, u32)> = Vec::new();
    for &index in set {
        match runs.last_mut() {
            Some((_, last)) if *last + 1 == index => *last = index,
            _ => runs.push((index, index)),
        }
    }
    let text = |(first, last): &(u32, u32)| match last - first {
        0 => first.to_string(),
        1 => format!("{first},{last}"),
        _ => format!("{first}-{last}"),
    };
    runs.iter().map(text).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sets_round_trip() {
        for text in ["", "0", "0,1", "0-2", "0,3-5,7"] {
            assert_eq!(format(&parse(text)), text);
        }
        assert_eq!(parse("x,3-1,4-99999999999,2"), BTreeSet::from([2]));
    }
}
