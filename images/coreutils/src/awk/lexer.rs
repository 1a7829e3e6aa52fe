//! The awk lexer.

/// A lexical token.
#[derive(Debug, Clone, PartialEq)]
pub enum Token {
    Number(f64),
    Text(String),
    Regex(String),
    /// An identifier, and whether it is immediately followed by `(`.
    Name(String, bool),
    /// An operator or a keyword.
    Symbol(&'static str),
    Newline,
    End,
}

const KEYWORDS: [&str; 20] = [
    "BEGIN", "END", "function", "func", "if", "else", "while", "for", "do", "break", "continue", "next",
    "nextfile", "exit", "return", "delete", "in", "getline", "print", "printf",
];

/// Operators, longest first so that the longest match wins.
const OPERATORS: [&str; 44] = [
    "**=", "&&", "||", "++", "--", "+=", "-=", "*=", "/=", "%=", "^=", "**", "==", "<=", ">=", "!=", ">>",
    "!~", "{", "}", "(", ")", "[", "]", ";", ",", "+", "-", "*", "/", "%", "^", "!", ">", "<", "|", "?", ":",
    "~", "$", "=", "&", "@", ".",
];

/// Splits a program into tokens with line numbers.
pub fn tokens(text: &str) -> Result<Vec<(Token, usize)>, String> {
    let mut tokens = Vec::new();
    let mut rest = text;
    let mut line = 1;
    loop {
        rest = rest.trim_start_matches([' ', '\t', '\r']);
        let Some(first) = rest.chars().next() else { break };
        let (token, after) = match first {
            '\n' => (Token::Newline, &rest[1..]),
            '#' => {
                rest = &rest[rest.find('\n').unwrap_or(rest.len())..];
                continue;
            }
            // Line continuation.
            '\\' if rest[1..].trim_start_matches('\r').starts_with('\n') => {
                rest = &rest[rest.find('\n').unwrap_or(0) + 1..];
                line += 1;
                continue;
            }
            '"' => quoted(&rest[1..], '"').map(|(text, after)| (Token::Text(unescape(text)), after))?,
            '/' if !ends_operand(tokens.last()) => quoted(&rest[1..], '/')
                .map(|(text, after)| (Token::Regex(text.replace("\\/", "/")), after))?,
            '0'..='9' | '.' if rest.starts_with(|c: char| c.is_ascii_digit()) || is_digit(rest, 1) => {
                number(rest)
            }
            'a'..='z' | 'A'..='Z' | '_' => {
                let end = rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(rest.len());
                let (name, after) = rest.split_at(end);
                let token = match KEYWORDS.iter().find(|keyword| **keyword == name) {
                    Some(keyword) => Token::Symbol(keyword),
                    None => Token::Name(name.to_owned(), after.starts_with('(')),
                };
                (token, after)
            }
            other => {
                let operator = OPERATORS.iter().find(|operator| rest.starts_with(**operator));
                let operator = operator.ok_or(format!("line {line}: unexpected '{other}'"))?;
                (Token::Symbol(operator), &rest[operator.len()..])
            }
        };
        tokens.push((token, line));
        line += rest[..rest.len() - after.len()].matches('\n').count();
        rest = after;
    }
    tokens.push((Token::End, line));
    Ok(tokens)
}

fn is_digit(text: &str, at: usize) -> bool {
    text.as_bytes().get(at).is_some_and(u8::is_ascii_digit)
}

/// Returns whether a `/` after this token is a division operator rather than the start of a regex.
fn ends_operand(last: Option<&(Token, usize)>) -> bool {
    match last {
        Some((Token::Number(_) | Token::Text(_) | Token::Regex(_) | Token::Name(..), _)) => true,
        Some((Token::Symbol(sign), _)) => [")", "]", "$", "++", "--"].contains(sign),
        _ => false,
    }
}

/// Splits `text` at the first unescaped `end` delimiter, skipping bracket expressions in a regex.
fn quoted(text: &str, end: char) -> Result<(&str, &str), String> {
    let mut letters = text.char_indices();
    let mut in_brackets = false;
    while let Some((at, letter)) = letters.next() {
        match letter {
            '\\' => drop(letters.next()),
            '[' if end == '/' => in_brackets = true,
            ']' => in_brackets = false,
            '\n' => break,
            letter if letter == end && !in_brackets => return Ok((&text[..at], &text[at + 1..])),
            _ => {}
        }
    }
    Err(format!("unterminated string or regex: {end}{}", text.lines().next().unwrap_or_default()))
}

/// Expands escape sequences. Unknown sequences keep their backslash, because the string may be used as a
/// regex.
pub fn unescape(text: &str) -> String {
    let mut all = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('\\') {
        all.push_str(before);
        let mut letters = after.chars();
        let letter = letters.next();
        rest = letters.as_str();
        match letter {
            Some('n') => all.push('\n'),
            Some('t') => all.push('\t'),
            Some('r') => all.push('\r'),
            Some('a') => all.push('\x07'),
            Some('b') => all.push('\x08'),
            Some('f') => all.push('\x0c'),
            Some('v') => all.push('\x0b'),
            Some('/') => all.push('/'),
            Some('"') => all.push('"'),
            Some('\\') => all.push('\\'),
            Some('\n') => {}
            Some('0'..='7') => {
                let count = after.bytes().take(3).take_while(|byte| (b'0'..=b'7').contains(byte)).count();
                let code = u32::from_str_radix(&after[..count], 8).unwrap_or(0);
                all.extend(char::from_u32(code & 0xff));
                rest = &after[count..];
            }
            Some(other) => all.extend(['\\', other]),
            None => all.push('\\'),
        }
    }
    all + rest
}

fn number(text: &str) -> (Token, &str) {
    if let Some(digits) = text.strip_prefix("0x").or_else(|| text.strip_prefix("0X")) {
        let end = digits.find(|c: char| !c.is_ascii_hexdigit()).unwrap_or(digits.len());
        return (Token::Number(u64::from_str_radix(&digits[..end], 16).unwrap_or(0) as f64), &digits[end..]);
    }
    let end = super::value::number_length(text);
    (Token::Number(text[..end].parse().unwrap_or(0.0)), &text[end..])
}
