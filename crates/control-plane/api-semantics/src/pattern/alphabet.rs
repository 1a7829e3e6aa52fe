//! Merges the non-ASCII characters that a pattern does not distinguish.
//!
//! Go matches characters, but `regex-automata` matches UTF-8 bytes, where each copy of a class such as `\pL`
//! takes tens of kilobytes. Replacing each group of equivalent characters with one representative, in both the
//! pattern and the text, makes `\pL{1,253}` as small as its ASCII counterpart.

use std::borrow::Cow;
use std::collections::HashMap;
use std::ops::Range;

use regex_syntax::hir::{ClassUnicode, ClassUnicodeRange};

/// The first non-ASCII character, and the first representative.
const FIRST: u32 = 0x80;
/// The total number of intervals that a pattern's classes may cover, which bounds the time to compile it. `\pL`
/// covers about a thousand. A pattern with more is too large.
const COVERED_MAX: usize = 1 << 20;

/// A partition of the non-ASCII characters.
#[derive(Debug)]
pub(super) struct Alphabet {
    /// The first character of each interval, in order. No class contains only part of an interval.
    starts: Vec<u32>,
    /// The representative of each interval.
    representatives: Vec<char>,
}

impl Alphabet {
    /// Returns `None` if the classes exceed [`COVERED_MAX`], or distinguish more groups of characters than there
    /// are representatives below the surrogates.
    pub(super) fn new(classes: &[ClassUnicode]) -> Option<Self> {
        let bounds = classes.iter().flat_map(non_ascii).flat_map(|range| [range.start, range.end]);
        let mut starts: Vec<u32> = bounds.chain([FIRST]).collect();
        starts.sort_unstable();
        starts.dedup();
        let mut alphabet = Self { starts, representatives: Vec::new() };

        // Each class splits the groups that it covers in part.
        let mut groups = vec![0; alphabet.starts.len()];
        let mut covered = 0;
        for class in classes {
            let mut split = HashMap::new();
            for interval in alphabet.intervals(class) {
                covered += 1;
                groups[interval] = *split.entry(groups[interval]).or_insert(covered);
            }
            if covered > COVERED_MAX {
                return None;
            }
        }

        let mut assigned = HashMap::new();
        for group in groups {
            let next = FIRST + u32::try_from(assigned.len()).ok()?;
            alphabet.representatives.push(char::from_u32(*assigned.entry(group).or_insert(next))?);
        }
        Some(alphabet)
    }

    /// Translates one of the classes that the alphabet was created from.
    pub(super) fn translate_class(&self, class: &ClassUnicode) -> ClassUnicode {
        let ascii = class.iter().filter(|range| range.start().is_ascii());
        let ascii = ascii.map(|range| ClassUnicodeRange::new(range.start(), range.end().min('\x7f')));
        let others = self.intervals(class).map(|interval| self.representatives[interval]);
        ClassUnicode::new(ascii.chain(others.map(|one| ClassUnicodeRange::new(one, one))))
    }

    /// Replaces each non-ASCII character with its representative.
    pub(super) fn translate<'t>(&self, text: &'t str) -> Cow<'t, str> {
        if text.is_ascii() {
            return Cow::Borrowed(text);
        }
        let representative = |one: char| self.representatives[self.interval(one.into())];
        text.chars().map(|one| if one.is_ascii() { one } else { representative(one) }).collect()
    }

    pub(super) fn size_bytes(&self) -> usize {
        size_of_val(&self.starts[..]) + size_of_val(&self.representatives[..])
    }

    /// The indexes of the intervals in `class`.
    fn intervals(&self, class: &ClassUnicode) -> impl Iterator<Item = usize> {
        non_ascii(class).flat_map(|range| self.interval(range.start)..self.interval(range.end))
    }

    /// The index of the interval with a non-ASCII character.
    fn interval(&self, code: u32) -> usize {
        self.starts.partition_point(|start| *start <= code) - 1
    }
}

fn non_ascii(class: &ClassUnicode) -> impl Iterator<Item = Range<u32>> {
    let ranges = class.iter().filter(|range| !range.end().is_ascii());
    ranges.map(|range| u32::from(range.start()).max(FIRST)..u32::from(range.end()) + 1)
}
