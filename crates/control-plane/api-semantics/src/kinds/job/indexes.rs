//! Lists of the indexes of a job's pods, such as `1,3-5,7`.

/// Parses an index list into inclusive intervals. Indexes must be ascending and below `completions`.
pub(super) fn parse(text: &str, completions: i64) -> Result<Vec<(i64, i64)>, String> {
    let mut intervals: Vec<(i64, i64)> = Vec::new();
    if text.is_empty() {
        return Ok(intervals);
    }
    for part in text.split(',') {
        let (first, last) = interval(part, completions)?;
        if let Some((_, before)) = intervals.last().filter(|(_, before)| *before >= first) {
            return Err(format!("non-increasing order, previous: {before}, current: {first}"));
        }
        intervals.push((first, last));
    }
    Ok(intervals)
}

/// How many indexes the intervals hold.
pub(super) fn count(intervals: &[(i64, i64)]) -> i64 {
    intervals.iter().map(|(first, last)| last - first + 1).sum()
}

/// Returns the first index that two ascending interval lists have in common.
pub(super) fn overlap(a: &[(i64, i64)], b: &[(i64, i64)]) -> Option<i64> {
    let mut i = 0;
    let mut j = 0;
    while let (Some(x), Some(y)) = (a.get(i), b.get(j)) {
        let first = x.0.max(y.0);
        if first <= x.1.min(y.1) {
            return Some(first);
        }
        if x.1 < y.1 { i += 1 } else { j += 1 }
    }
    None
}

fn interval(part: &str, completions: i64) -> Result<(i64, i64), String> {
    if part.split('-').count() > 2 {
        return Err(format!(
            "the fragment {part:?} violates the requirement that an index interval can have at most two parts \
             separated by '-'"
        ));
    }
    let index = |text: &str| -> Result<i64, String> {
        let index: i64 =
            text.parse().map_err(|_| format!("cannot convert string to integer for index: {text:?}"))?;
        if index >= completions { Err(format!("too large index: {text:?}")) } else { Ok(index) }
    };
    let Some((first, last)) = part.split_once('-') else {
        let only = index(part)?;
        return Ok((only, only));
    };
    let first = index(first)?;
    let last = index(last)?;
    if first >= last {
        return Err(format!("non-increasing order, previous: {first}, current: {last}"));
    }
    Ok((first, last))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indexes_must_increase() {
        assert_eq!(parse("", 5), Ok(Vec::new()));
        let some = parse("0,2-4,7", 8).unwrap();
        assert_eq!((some.as_slice(), count(&some)), (&[(0, 0), (2, 4), (7, 7)][..], 5));
        for bad in ["1,", "a", "1-2-3", "3-3", "2,1", "1-3,3", "8", "1-9"] {
            assert!(parse(bad, 8).is_err(), "{bad}");
        }
    }

    #[test]
    fn lists_are_compared_interval_by_interval() {
        assert_eq!(overlap(&[(0, 1), (5, 9)], &[(2, 4), (9, 9)]), Some(9));
        assert_eq!(overlap(&[(0, 1), (5, 9)], &[(2, 4), (10, 12)]), None);
        assert_eq!(overlap(&[], &[(1, 1)]), None);
    }
}
