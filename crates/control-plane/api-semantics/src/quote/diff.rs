//! Unified diffs. They pair lines by the longest common block, recursively (Ratcliff and Obershelp), as Kubernetes does.

use std::collections::HashMap;
use std::ops::Range;

/// The unchanged lines around each change.
const CONTEXT_LINES: usize = 3;
/// In a text with at least this many lines, a line that makes up more than one percent does not start a block.
const LONG_TEXT_LINES: usize = 200;
/// Maximum number of steps for one diff, which can take cubic time. Beyond it, there is no diff.
const STEPS_MAX: usize = 1_000_000;

/// Lines of the old text, and those that replace them.
#[derive(Clone)]
struct Span {
    old: Range<usize>,
    new: Range<usize>,
}

struct Matcher<'a> {
    old: Vec<&'a str>,
    new: Vec<&'a str>,
    /// Where each line is in the new text, unless it is frequent.
    positions: HashMap<&'a str, Vec<usize>>,
    steps_left: usize,
}

/// Returns the hunks that turn `old` into `new`; `None` if that takes too long.
pub(super) fn unified(old: &str, new: &str) -> Option<String> {
    let mut matcher = Matcher::new(old, new);
    let changes = matcher.changes()?;
    let hunks = changes.chunk_by(|a, b| b.old.start - a.old.end <= 2 * CONTEXT_LINES);
    hunks.map(|hunk| matcher.format_hunk(hunk)).collect()
}

impl<'a> Matcher<'a> {
    fn new(old: &'a str, new: &'a str) -> Self {
        let new: Vec<&str> = new.lines().collect();
        let mut positions: HashMap<&str, Vec<usize>> = HashMap::new();
        for (index, line) in new.iter().enumerate() {
            positions.entry(line).or_default().push(index);
        }
        if new.len() >= LONG_TEXT_LINES {
            positions.retain(|_, found| found.len() <= new.len() / 100 + 1);
        }
        Self { old: old.lines().collect(), new, positions, steps_left: STEPS_MAX }
    }

    /// The spans that have no lines in common, in order.
    fn changes(&mut self) -> Option<Vec<Span>> {
        let mut changes = Vec::new();
        let mut pending = vec![Span { old: 0..self.old.len(), new: 0..self.new.len() }];
        while let Some(span) = pending.pop() {
            let common = self.longest_block(&span)?;
            if !common.old.is_empty() {
                pending.push(Span { old: common.old.end..span.old.end, new: common.new.end..span.new.end });
                pending.push(Span {
                    old: span.old.start..common.old.start,
                    new: span.new.start..common.new.start,
                });
            } else if !span.old.is_empty() || !span.new.is_empty() {
                changes.push(span);
            }
        }
        Some(changes)
    }

    /// The first of the longest runs of equal lines within a span.
    fn longest_block(&mut self, span: &Span) -> Option<Span> {
        let mut best = Span { old: span.old.start..span.old.start, new: span.new.start..span.new.start };
        // The lengths of the runs that end at the previous old line, by their end in the new text.
        let mut runs: HashMap<usize, usize> = HashMap::new();
        for old in span.old.clone() {
            let positions = self.positions.get(self.old.get(old)?).map(Vec::as_slice).unwrap_or_default();
            self.steps_left = self.steps_left.checked_sub(positions.len() + 1)?;

            let mut longer_runs = HashMap::new();
            for &new in positions.iter().filter(|new| span.new.contains(new)) {
                let length = runs.get(&new).map_or(1, |length| length + 1);
                longer_runs.insert(new + 1, length);
                if length > best.old.len() {
                    best = Span { old: old + 1 - length..old + 1, new: new + 1 - length..new + 1 };
                }
            }
            runs = longer_runs;
        }

        // Frequent lines still extend a run.
        let old_before = self.old.get(span.old.start..best.old.start)?.iter().rev();
        let new_before = self.new.get(span.new.start..best.new.start)?.iter().rev();
        let before = old_before.zip(new_before).take_while(|(a, b)| a == b).count();
        let old_after = self.old.get(best.old.end..span.old.end)?.iter();
        let new_after = self.new.get(best.new.end..span.new.end)?.iter();
        let after = old_after.zip(new_after).take_while(|(a, b)| a == b).count();
        Some(best.widened(before, after))
    }

    fn format_hunk(&self, changes: &[Span]) -> Option<String> {
        let first = changes.first()?;
        let last = changes.last()?;
        let changed = Span { old: first.old.start..last.old.end, new: first.new.start..last.new.end };
        let before = CONTEXT_LINES.min(changed.old.start);
        let after = CONTEXT_LINES.min(self.old.len() - changed.old.end);
        let hunk = changed.widened(before, after);

        let mut text = format!("@@ -{} +{} @@\n", format_range(&hunk.old), format_range(&hunk.new));
        let mut write = |marker: &str, lines: &[&str]| {
            text.extend(lines.iter().flat_map(|line| [marker, line, "\n"]));
        };
        let mut position = hunk.old.start;
        for change in changes {
            write(" ", self.old.get(position..change.old.start)?);
            write("-", self.old.get(change.old.clone())?);
            write("+", self.new.get(change.new.clone())?);
            position = change.old.end;
        }
        write(" ", self.old.get(position..hunk.old.end)?);
        Some(text)
    }
}

impl Span {
    /// Adds lines that both texts have before and after it.
    fn widened(self, before: usize, after: usize) -> Self {
        let widen = |lines: Range<usize>| lines.start.saturating_sub(before)..lines.end + after;
        Self { old: widen(self.old), new: widen(self.new) }
    }
}

fn format_range(lines: &Range<usize>) -> String {
    match lines.len() {
        0 => format!("{},0", lines.start),
        1 => lines.end.to_string(),
        length => format!("{},{length}", lines.start + 1),
    }
}
