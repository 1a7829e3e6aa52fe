//! Glob patterns for pathname expansion, `case` and parameter expansion.

/// A glob pattern with `*`, `?`, `[a-z]` and `[!a-z]`.
#[derive(Default, Clone)]
pub struct Pattern(Vec<Symbol>);

#[derive(Clone)]
enum Symbol {
    Any,
    One,
    Literal(char),
    Class { ranges: Vec<(char, char)>, negated: bool },
}

impl Pattern {
    /// Returns whether `text` contains glob metacharacters.
    pub fn has_wildcards(text: &str) -> bool {
        text.contains(['*', '?']) || text.contains('[') && text.contains(']')
    }

    /// Appends `text` to the pattern. Quoted text is literal.
    pub fn push(&mut self, text: &str, quoted: bool) {
        let mut rest = text.chars();
        while let Some(next) = rest.next() {
            let symbol = match next {
                '*' if !quoted => Symbol::Any,
                '?' if !quoted => Symbol::One,
                '[' if !quoted => match set(rest.as_str()) {
                    Some((symbol, after)) => {
                        rest = after.chars();
                        symbol
                    }
                    None => Symbol::Literal(next),
                },
                _ => Symbol::Literal(next),
            };
            self.0.push(symbol);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Splits the pattern into path components.
    pub fn parts(&self) -> Vec<Self> {
        self.0
            .split(|symbol| matches!(symbol, Symbol::Literal('/')))
            .map(|part| Self(part.to_vec()))
            .collect()
    }

    /// Returns the pattern as a string if it has no wildcards.
    pub fn literal(&self) -> Option<String> {
        self.0
            .iter()
            .map(|symbol| if let Symbol::Literal(one) = symbol { Some(*one) } else { None })
            .collect()
    }

    pub fn starts_with_dot(&self) -> bool {
        matches!(self.0.first(), Some(Symbol::Literal('.')))
    }

    /// Returns whether the pattern matches all of `text`.
    pub fn matches(&self, text: &str) -> bool {
        let text: Vec<char> = text.chars().collect();
        let mut at = 0;
        let mut read = 0;
        // The backtracking point: the pattern and text positions of the last `*`.
        let mut star = None;
        while let Some(next) = text.get(read) {
            match self.0.get(at) {
                Some(Symbol::Any) => star = Some((at, read)),
                Some(symbol) if symbol.is(*next) => read += 1,
                _ => {
                    let Some((place, before)) = star else { return false };
                    star = Some((place, before + 1));
                    (at, read) = (place, before + 1);
                }
            }
            at += 1;
        }
        self.0.iter().skip(at).all(|symbol| matches!(symbol, Symbol::Any))
    }
}

impl Symbol {
    fn is(&self, next: char) -> bool {
        match self {
            Self::Any | Self::One => true,
            Self::Literal(one) => *one == next,
            Self::Class { ranges, negated } => {
                ranges.iter().any(|(first, last)| (*first..=*last).contains(&next)) != *negated
            }
        }
    }
}

/// Parses a bracket expression after its `[`. Returns it and the remaining text, or `None` if it is
/// unterminated.
fn set(text: &str) -> Option<(Symbol, &str)> {
    let inner = text.strip_prefix(['!', '^']);
    let negated = inner.is_some();
    let text = inner.unwrap_or(text);
    // A leading `]` is literal.
    let (end, _) = text.char_indices().skip(1).find(|(_, c)| *c == ']')?;
    let mut ranges = Vec::new();
    let mut rest = text[..end].chars();
    while let Some(first) = rest.next() {
        let mut range = rest.clone();
        let last = if range.next() == Some('-') { range.next() } else { None };
        if last.is_some() {
            rest = range;
        }
        ranges.push((first, last.unwrap_or(first)));
    }
    Some((Symbol::Class { ranges, negated }, &text[end + 1..]))
}
