//! Rewrites the links of an HTML page as it streams.
//!
//! A minimal tokenizer that recognizes just enough to find attributes: tags, quotes, comments and raw text
//! elements. It buffers at most the start of a link; all other bytes pass through unchanged.

use super::links::Links;

/// Attributes that hold links, by their elements (HTML 4.01, index of attributes; HTML, index of attributes).
const LINKS: &[(&str, &[&str])] = &[
    ("a", &["href"]),
    ("applet", &["codebase"]),
    ("area", &["href"]),
    ("audio", &["src"]),
    ("base", &["href"]),
    ("blockquote", &["cite"]),
    ("body", &["background"]),
    ("button", &["formaction"]),
    ("command", &["icon"]),
    ("del", &["cite"]),
    ("embed", &["src"]),
    ("form", &["action"]),
    ("frame", &["longdesc", "src"]),
    ("head", &["profile"]),
    ("html", &["manifest"]),
    ("iframe", &["longdesc", "src"]),
    ("img", &["longdesc", "src", "usemap"]),
    ("input", &["src", "usemap", "formaction"]),
    ("ins", &["cite"]),
    ("link", &["href"]),
    ("object", &["classid", "codebase", "data", "usemap"]),
    ("q", &["cite"]),
    ("script", &["src"]),
    ("source", &["src"]),
    ("video", &["poster", "src"]),
];
/// Elements whose content is text up to their end tag.
const RAW_TEXT_ELEMENTS: &[&str] =
    &["iframe", "noembed", "noframes", "noscript", "script", "style", "textarea", "title", "xmp"];
/// Longest name that is looked up, in bytes; longer ones are in no list.
const NAME_BYTES_MAX: usize = 16;
/// How much of a link may come before its path: scheme and host, in bytes.
const ORIGIN_BYTES_MAX: usize = 512;

/// The tokenizer state.
#[derive(Debug, Clone, Copy, PartialEq)]
enum State {
    Content,
    /// After `<`.
    TagOpen,
    /// After `<!`, and this many dashes.
    Declaration(u8),
    /// In a comment, after this many dashes; those of its beginning count.
    Comment(u8),
    /// In something that ends with the next `>`.
    Ignored,
    TagName,
    /// Between attributes.
    Tag,
    AttributeName,
    AfterAttributeName,
    BeforeValue,
    /// In a value that ends with this byte, or without quotes with a space or `>`.
    Value(Option<u8>),
    /// In a raw text element, with this many bytes of its end tag matched.
    Text(usize),
}

/// Rewrites one page.
pub(super) struct Rewriter {
    links: Links,
    state: State,
    /// The current element and attribute names, in lower case.
    element: Vec<u8>,
    attribute: Vec<u8>,
    /// The buffered start of a link.
    pending_link: Option<Vec<u8>>,
}

impl Rewriter {
    /// Creates a rewriter for a new page.
    pub(super) fn new(links: Links) -> Self {
        Self { links, state: State::Content, element: Vec::new(), attribute: Vec::new(), pending_link: None }
    }

    /// Consumes the next chunk and appends the output to `out`.
    pub(super) fn write(&mut self, page: &[u8], out: &mut Vec<u8>) {
        for &byte in page {
            let (before, next) = (self.state, self.next(byte));
            if self.pending_link.is_some() && !matches!(next, State::Value(_)) {
                self.flush_link(out);
            }
            let begins = before == State::BeforeValue;
            if begins && next == State::Value(None) {
                self.pending_link = self.link_buffer();
            }
            match &mut self.pending_link {
                None => out.push(byte),
                Some(link) => link.push(byte),
            }
            if begins && matches!(next, State::Value(Some(_))) {
                self.pending_link = self.link_buffer();
            }
            if self
                .pending_link
                .as_ref()
                .is_some_and(|link| link.len() >= ORIGIN_BYTES_MAX + self.links.prefix.len())
            {
                self.flush_link(out);
            }
            self.state = next;
        }
    }

    /// Flushes any buffered link at the end of the page.
    pub(super) fn finish(&mut self, out: &mut Vec<u8>) {
        self.flush_link(out);
    }

    /// Writes out the buffered link, rewritten if necessary.
    fn flush_link(&mut self, out: &mut Vec<u8>) {
        let Some(link) = self.pending_link.take() else { return };
        // Only the valid UTF-8 prefix matters: invalid or split characters do not precede a path.
        let readable = match std::str::from_utf8(&link) {
            Ok(text) => text,
            Err(error) => std::str::from_utf8(&link[..error.valid_up_to()]).unwrap_or_default(),
        };
        match self.links.through_proxy(readable) {
            Some(through) => {
                out.extend_from_slice(through.as_bytes());
                out.extend_from_slice(&link[readable.len()..]);
            }
            None => out.extend_from_slice(&link),
        }
    }

    /// The state after a byte.
    fn next(&mut self, byte: u8) -> State {
        match (self.state, byte) {
            (State::Content, b'<') | (State::TagOpen, b'<') => State::TagOpen,
            (State::TagOpen, b'!') => State::Declaration(0),
            (State::TagOpen, b'/' | b'?') => State::Ignored,
            (State::TagOpen, _) if byte.is_ascii_alphabetic() => {
                self.element.clear();
                push_name_byte(&mut self.element, byte);
                State::TagName
            }
            (State::Content | State::TagOpen, _) => State::Content,
            (State::Declaration(0), b'-') => State::Declaration(1),
            (State::Declaration(1), b'-') => State::Comment(2),
            (State::Declaration(_) | State::Ignored, b'>') => State::Content,
            (State::Declaration(_) | State::Ignored, _) => State::Ignored,
            (State::Comment(2..), b'>') => State::Content,
            (State::Comment(dashes), b'-') => State::Comment(dashes.saturating_add(1)),
            // `--!>` ends a comment, too.
            (State::Comment(dashes @ 2..), b'!') => State::Comment(dashes),
            (State::Comment(_), _) => State::Comment(0),
            (State::Text(matched), _) => self.text(matched, byte),
            _ => self.tag(byte),
        }
    }

    /// The state after a byte within a tag.
    fn tag(&mut self, byte: u8) -> State {
        let is_space = byte.is_ascii_whitespace();
        match (self.state, byte) {
            (State::Value(Some(quote)), _) if byte == quote => State::Tag,
            (State::Value(Some(_)), _) => self.state,
            (State::Value(None), _) if is_space => State::Tag,
            (_, b'>') if RAW_TEXT_ELEMENTS.iter().any(|name| name.as_bytes() == self.element) => {
                State::Text(0)
            }
            (_, b'>') => State::Content,
            (State::Value(None), _) => self.state,
            (State::BeforeValue, _) if is_space => State::BeforeValue,
            (State::BeforeValue, b'"' | b'\'') => State::Value(Some(byte)),
            (State::BeforeValue, _) => State::Value(None),
            (State::AttributeName | State::AfterAttributeName, b'=') => State::BeforeValue,
            (State::TagName | State::Tag | State::AttributeName | State::AfterAttributeName, b'/') => {
                State::Tag
            }
            (State::AttributeName | State::AfterAttributeName, _) if is_space => State::AfterAttributeName,
            (State::TagName | State::Tag, _) if is_space => State::Tag,
            (State::TagName, _) => {
                push_name_byte(&mut self.element, byte);
                State::TagName
            }
            (State::AttributeName, _) => {
                push_name_byte(&mut self.attribute, byte);
                State::AttributeName
            }
            _ => {
                self.attribute.clear();
                push_name_byte(&mut self.attribute, byte);
                State::AttributeName
            }
        }
    }

    /// The state after a byte of raw text, with `matched` bytes of the end tag seen.
    fn text(&self, matched: usize, byte: u8) -> State {
        let expected = match matched {
            0 => b'<',
            1 => b'/',
            _ => self.element.get(matched - 2).copied().unwrap_or_default(),
        };
        if matched == self.element.len() + 2 {
            match byte {
                b'>' => return State::Content,
                b'/' => return State::Ignored,
                _ if byte.is_ascii_whitespace() => return State::Ignored,
                _ => {}
            }
        } else if byte.to_ascii_lowercase() == expected {
            return State::Text(matched + 1);
        }
        State::Text(usize::from(byte == b'<'))
    }

    /// An empty buffer if the current attribute holds a link.
    fn link_buffer(&self) -> Option<Vec<u8>> {
        let attributes = LINKS.iter().find(|(element, _)| element.as_bytes() == self.element);
        let is_link =
            attributes.is_some_and(|(_, all)| all.iter().any(|one| one.as_bytes() == self.attribute));
        is_link.then(Vec::new)
    }
}

/// Appends a lower-cased byte, unless the name is already too long to match.
fn push_name_byte(name: &mut Vec<u8>, byte: u8) {
    if name.len() <= NAME_BYTES_MAX {
        name.push(byte.to_ascii_lowercase());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rewrites a page fed in chunks of `part` bytes.
    fn rewritten(page: &str, part: usize) -> String {
        let mut rewriter = Rewriter::new(Links { prefix: "/P".into(), ..Links::default() });
        let mut out = Vec::new();
        page.as_bytes().chunks(part).for_each(|part| rewriter.write(part, &mut out));
        rewriter.finish(&mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn rewrites_only_element_links_across_chunk_boundaries() {
        let long = format!("<img src=\"data:;base64,{}\">", "A/".repeat(2_000));
        let table = [
            ("<a href=\"/x\">/x</a>", "<a href=\"/P/x\">/x</a>"),
            ("<A class=a HREF='/x' title=/y>", "<A class=a HREF='/P/x' title=/y>"),
            ("<a href=/x>y</a><p href=/x>", "<a href=/P/x>y</a><p href=/x>"),
            ("<a href = /x/ >", "<a href = /P/x/ >"),
            ("<img alt=\">\" src=/x><img/src=/y />", "<img alt=\">\" src=/P/x><img/src=/P/y />"),
            ("<a download href=/x>", "<a download href=/P/x>"),
            ("<!-- <a href=/x> --><a href=/y>", "<!-- <a href=/x> --><a href=/P/y>"),
            ("<!--><a href=/x><!--a--!><a href=/y>", "<!--><a href=/P/x><!--a--!><a href=/P/y>"),
            ("<!doctype html><link href=/x>", "<!doctype html><link href=/P/x>"),
            (
                "<script src=/a>s='<a href=/x></scripts>'</script><a href=/y>",
                "<script src=/P/a>s='<a href=/x></scripts>'</script><a href=/P/y>",
            ),
            ("1 < 2 <<a href=/x>", "1 < 2 <<a href=/P/x>"),
            ("<a href=\"/h\u{e9}\">", "<a href=\"/P/h\u{e9}\">"),
            ("<a href=\"/unfinished", "<a href=\"/P/unfinished"),
            ("<a href=\"\"><a href><a href=>", "<a href=\"\"><a href><a href=>"),
            (&long, &long),
        ];
        for (page, expected) in table {
            for part in [1, 2, 3, 7, usize::MAX] {
                assert_eq!(rewritten(page, part), expected, "in parts of {part}");
            }
        }
    }
}
