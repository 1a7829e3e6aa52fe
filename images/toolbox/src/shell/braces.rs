//! Bash's brace expansion, as in `a{b,c}` and `{1..3}`.

use brush_parser::ParserOptions;
use brush_parser::word::{self, BraceExpressionMember, BraceExpressionOrText};

/// The number of words that one word can expand to. More are an error.
const WORDS_MAX: usize = 100_000;

/// Returns the words that `text` stands for, which still have their quotes.
pub(super) fn expand(text: &str) -> Result<Vec<String>, String> {
    if !text.contains('{') {
        return Ok(vec![text.to_owned()]);
    }
    let pieces =
        word::parse_brace_expansions(text, &ParserOptions::default()).map_err(|error| error.to_string())?;
    let Some(pieces) = pieces else { return Ok(vec![text.to_owned()]) };
    combinations(&pieces)
}

fn combinations(pieces: &[BraceExpressionOrText]) -> Result<Vec<String>, String> {
    let mut words = vec![String::new()];
    for piece in pieces {
        let mut endings = Vec::new();
        match piece {
            BraceExpressionOrText::Text(text) => endings.push(text.clone()),
            BraceExpressionOrText::Expr(members) => {
                for member in members {
                    endings.extend(alternatives(member)?);
                    if words.len().saturating_mul(endings.len()) > WORDS_MAX {
                        return Err(format!("brace expansion has more than {WORDS_MAX} words"));
                    }
                }
            }
        }
        words = words
            .iter()
            .flat_map(|word| endings.iter().map(move |ending| format!("{word}{ending}")))
            .collect();
    }
    Ok(words)
}

fn alternatives(member: &BraceExpressionMember) -> Result<Vec<String>, String> {
    Ok(match *member {
        BraceExpressionMember::Child(ref pieces) => combinations(pieces)?,
        BraceExpressionMember::NumberSequence { start, end, increment, zero_padded_width } => {
            let width = zero_padded_width.unwrap_or(0);
            sequence(start, end, increment).map(|number| format!("{number:0width$}")).collect()
        }
        BraceExpressionMember::CharSequence { start, end, increment } => {
            let codes = sequence(u32::from(start).into(), u32::from(end).into(), increment);
            codes
                .filter_map(|code| u8::try_from(code).ok())
                .map(|code| char::from(code).to_string())
                .collect()
        }
    })
}

/// Counts up or down, whatever the sign of `increment`. Stops as soon as the limit is exceeded.
fn sequence(start: i64, end: i64, increment: i64) -> impl Iterator<Item = i64> {
    let size = increment.saturating_abs().max(1);
    let step = if start <= end { size } else { -size };
    let range = start.min(end)..=start.max(end);
    let numbers = std::iter::successors(Some(start), move |number| number.checked_add(step));
    numbers.take_while(move |number| range.contains(number)).take(WORDS_MAX + 1)
}
