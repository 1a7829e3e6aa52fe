//! Rewrites the links of an HTML page as it streams. Tags without a rewritten link pass through unchanged.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use lol_html::send::{HtmlRewriter, Settings};
use lol_html::{AsciiCompatibleEncoding, MemorySettings, OutputSink, element};
use parking_lot::Mutex;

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
/// Memory limit for an incomplete tag and the open elements, with room for inline images. If a page exceeds
/// it, the rest of the page passes through unchanged.
const PARSER_BYTES_MAX: usize = 4 << 20;
/// Bytes of a page that are rewritten; the rest passes through unchanged. This bounds the names of open
/// elements, which `lol_html` does not count toward its memory limit.
const PAGE_BYTES_MAX: usize = 8 << 20;
/// Bytes that prefixes may add to a page; later links pass through unchanged. The client chooses the prefix.
const GROWTH_BYTES_MAX: usize = 4 << 20;
/// Bytes parsed per step. Input that follows an incomplete tag counts toward the memory limit.
const STEP_BYTES: usize = 64 << 10;

/// Rewrites one page.
pub(super) struct Rewriter {
    /// `None` once the page has ended or exceeded a limit.
    parser: Option<Box<HtmlRewriter<'static, Output>>>,
    output: Output,
    bytes_read: usize,
}

impl Rewriter {
    /// Creates a rewriter for a new page.
    pub(super) fn new(links: Links) -> Self {
        let memory = MemorySettings::new()
            .with_max_allowed_memory_usage(PARSER_BYTES_MAX)
            .with_graceful_bail_out_on_memory_limit_exceeded(true);
        // Every byte round-trips through Windows-1252, so links are preserved whatever the page's encoding.
        let encoding =
            AsciiCompatibleEncoding::new(encoding_rs::WINDOWS_1252).expect("Windows-1252 extends ASCII");
        let mut settings =
            Settings::new_send().with_encoding(encoding).with_memory_settings(memory).with_strict(false);
        let links = Arc::new(links);
        let growth = Arc::new(AtomicUsize::new(0));
        for &(name, attributes) in LINKS {
            let links = Arc::clone(&links);
            let growth = Arc::clone(&growth);
            settings = settings.append_element_content_handler(element!(name, move |element| {
                for attribute in attributes {
                    if growth.load(Ordering::Relaxed) < GROWTH_BYTES_MAX
                        && let Some(link) =
                            element.get_attribute(attribute).and_then(|link| links.through_proxy(&link))
                    {
                        growth.fetch_add(links.prefix.len(), Ordering::Relaxed);
                        element.set_attribute(attribute, &link)?;
                    }
                }
                Ok(())
            }));
        }
        let output = Output::default();
        Self { parser: Some(Box::new(HtmlRewriter::new(settings, output.clone()))), output, bytes_read: 0 }
    }

    /// Consumes the next chunk and appends the output to `out`.
    pub(super) fn write(&mut self, page: &[u8], out: &mut Vec<u8>) {
        for chunk in page.chunks(STEP_BYTES) {
            self.bytes_read = self.bytes_read.saturating_add(chunk.len());
            if self.bytes_read > PAGE_BYTES_MAX {
                self.finish(out);
            }
            match self.parser.as_mut().map(|parser| parser.write(chunk)) {
                Some(Ok(())) => {}
                // The parser has flushed its remaining input unchanged.
                Some(Err(error)) => {
                    tracing::debug!(%error, "failed to rewrite links in proxied page");
                    self.parser = None;
                }
                None => out.extend_from_slice(chunk),
            }
            out.append(&mut self.output.0.lock());
        }
    }

    /// Flushes buffered input at the end of the page.
    pub(super) fn finish(&mut self, out: &mut Vec<u8>) {
        if let Some(Err(error)) = self.parser.take().map(|parser| parser.end()) {
            tracing::debug!(%error, "failed to rewrite links in proxied page");
        }
        out.append(&mut self.output.0.lock());
    }
}

/// The output buffer. It is shared because the parser owns its sink.
#[derive(Clone, Default)]
struct Output(Arc<Mutex<Vec<u8>>>);

impl OutputSink for Output {
    fn handle_chunk(&mut self, chunk: &[u8]) {
        self.0.lock().extend_from_slice(chunk);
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
            ("<A class=a HREF='/x' title=/y>", "<A class=a HREF=\"/P/x\" title=/y>"),
            ("<a href=/x>y</a><p href=/x>", "<a href=\"/P/x\">y</a><p href=/x>"),
            ("<a href = /x/ >", "<a href=\"/P/x/\">"),
            ("<img alt=\">\" src=/x><img/src=/y />", "<img alt=\">\" src=\"/P/x\"><img src=\"/P/y\" />"),
            ("<a download href=/x>", "<a download href=\"/P/x\">"),
            ("<!-- <a href=/x> --><a href=/y>", "<!-- <a href=/x> --><a href=\"/P/y\">"),
            ("<!--><a href=/x><!--a--!><a href=/y>", "<!--><a href=\"/P/x\"><!--a--!><a href=\"/P/y\">"),
            ("<!doctype html><link href=/x>", "<!doctype html><link href=\"/P/x\">"),
            (
                "<script src=/a>s='<a href=/x></scripts>'</script><a href=/y>",
                "<script src=\"/P/a\">s='<a href=/x></scripts>'</script><a href=\"/P/y\">",
            ),
            ("1 < 2 <<a href=/x>", "1 < 2 <<a href=\"/P/x\">"),
            ("<a href=\"/h\u{e9}\">", "<a href=\"/P/h\u{e9}\">"),
            ("<a href=\"/unfinished", "<a href=\"/unfinished"),
            ("<a href=\"\"><a href><a href=>", "<a href=\"\"><a href><a href=>"),
            (&long, &long),
        ];
        for (page, expected) in table {
            for part in [1, 2, 3, 7, usize::MAX] {
                assert_eq!(rewritten(page, part), expected, "in parts of {part}");
            }
        }
    }

    #[test]
    fn preserves_links_in_legacy_encodings() {
        let mut rewriter = Rewriter::new(Links { prefix: "/P".into(), ..Links::default() });
        let mut out = Vec::new();
        rewriter.write(b"<a href=\"/\xe9\x81?a&amp;b\">\xff", &mut out);
        assert_eq!(out, b"<a href=\"/P/\xe9\x81?a&amp;b\">\xff");
    }

    #[test]
    fn passes_page_through_after_memory_limit() {
        let long_tag = format!("<img src=\"{}\">", "A".repeat(2 * PARSER_BYTES_MAX));
        let many_attributes = format!("<img {}>", "a ".repeat(PARSER_BYTES_MAX / 8));
        let long_names = format!("<{}>", "x".repeat(STEP_BYTES)).repeat(PAGE_BYTES_MAX / STEP_BYTES);
        for excess in [long_tag, long_names, many_attributes, "<b>".repeat(PARSER_BYTES_MAX / 8)] {
            let page = rewritten(&format!("<a href=/x>{excess}<a href=/y>"), usize::MAX);
            assert!(page == format!("<a href=\"/P/x\">{excess}<a href=/y>"), "{}", &excess[..12]);
        }
    }

    // Threat model: Proxied pages
    #[test]
    fn a_long_prefix_cannot_inflate_a_page() {
        let mut rewriter = Rewriter::new(Links { prefix: "/0".repeat(30_000), ..Links::default() });
        let mut out = Vec::new();
        rewriter.write("<a href=/>".repeat(500).as_bytes(), &mut out);
        rewriter.finish(&mut out);
        assert!(out.len() < GROWTH_BYTES_MAX + 100_000 && out.ends_with(b"<a href=/>"), "{}", out.len());
    }
}
