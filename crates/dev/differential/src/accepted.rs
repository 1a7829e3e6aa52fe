//! The differences that the documentation lists as accepted.

use anyhow::{Context as _, Result, ensure};
use regex::RegexSet;

/// Each row of its table ends with a comment that has a regular expression for the reports of that difference.
const PAGE: &str = include_str!("../../../../docs/reference/accepted-differences.md");

/// Returns the patterns. They match a report in which each run of white space is one space.
pub fn patterns() -> Result<RegexSet> {
    let rows = PAGE.lines().filter(|line| line.starts_with("| ")).skip(1);
    let patterns: Result<Vec<_>> = rows.map(pattern_of).collect();
    RegexSet::new(patterns?).context("invalid pattern of an accepted difference")
}

fn pattern_of(row: &str) -> Result<String> {
    let (text, comment) = row.split_once("<!-- ").with_context(|| format!("expected a pattern in {row}"))?;
    ensure!(
        text.split('|').nth(2).is_some_and(|reason| !reason.trim().is_empty()),
        "expected a reason in {row}"
    );
    // Markdown needs a vertical bar in a table to be escaped.
    Ok(comment.trim_end_matches(" --> |").replace(r"\|", "|"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_row_has_a_reason_and_a_pattern() -> anyhow::Result<()> {
        super::patterns().map(drop)
    }
}
