//! Pulls: blobs with ranges and deltas, tag lists and the catalog.

use std::io::SeekFrom;

use axum::body::Body;
use coracle_images::Digest;
use coracle_images::delta::{self, Content};
use http::header::RANGE;
use http::request::Parts;
use http::{Method, StatusCode};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncSeekExt};
use tokio_util::io::ReaderStream;

use crate::metadata::{Link, tag_keys};
use crate::replication::FROM_SERVER;
use crate::response::{HandlerResult, RegistryError, empty, json, with_body};
use crate::route::Repository;
use crate::service::Service;
use crate::uploads::parameter;

/// Bytes that are read and sent at a time.
const CHUNK_BYTES: usize = 256 << 10;
/// The default and maximum page size.
const PAGE_MAX: usize = 1000;
/// The maximum length of a tag, according to the distribution specification.
const TAG_CHARS_MAX: usize = 128;

impl Service {
    pub(crate) async fn get_blob(
        &self,
        repository: &Repository,
        digest: &Digest,
        parts: &Parts,
    ) -> HandlerResult {
        let unknown =
            || RegistryError::not_found("BLOB_UNKNOWN", format_args!("{}@{digest}", repository.as_str()));
        let Link { size, .. } = self.0.metadata.get_link(repository, digest).await?.ok_or_else(unknown)?;
        self.0.blobs.verify_if_due(digest).await?;
        let mut headers = vec![
            ("content-type", "application/octet-stream".to_owned()),
            ("docker-content-digest", digest.to_string()),
            ("accept-ranges", "bytes".to_owned()),
        ];
        let is_local = self.0.blobs.find(digest, size).is_some();
        if parts.method == Method::HEAD {
            // Clients do not upload a blob that exists, so a lost one must be reported as missing.
            if !is_local && !self.is_on_any_server(repository.as_str(), digest).await? {
                return Err(unknown());
            }
            headers.push(("content-length", size.to_string()));
            return Ok(empty(StatusCode::OK, &headers));
        }
        if !is_local {
            if parts.headers.contains_key(FROM_SERVER) {
                return Err(unknown());
            }
            self.fetch_from_peers(repository.as_str(), digest, size)
                .await
                .inspect_err(|_| self.0.blobs.report_lost(digest))?;
        }
        let path = self.0.blobs.find(digest, size).ok_or_else(unknown)?;
        let disk = |error: std::io::Error| RegistryError::internal("read blob")(error.into());
        if let Some((offset, bases)) =
            delta::parse_request(&parts.headers).filter(|(offset, _)| *offset < size)
        {
            let content = Content::open(*digest, &path, 0).map_err(disk)?;
            let base = self.find_base(repository, &bases).await?;
            let chosen = delta::header_value(base.as_slice());
            let frame = self.0.deltas.segment(repository.as_str(), content, offset, base).await;
            // A busy server sends the plain range.
            if let Some(frame) = frame.map_err(disk)? {
                let headers = [(delta::HEADER, chosen), ("cache-control", "no-store".to_owned())];
                return Ok(with_body(StatusCode::OK, &headers, frame.into()));
            }
        }
        let mut file = tokio::fs::File::open(path).await.map_err(disk)?;
        let size = file.metadata().await.map_err(disk)?.len();
        let range = parts.headers.get(RANGE).and_then(|value| value.to_str().ok());
        let (from, to, status) = match range.and_then(parse_range) {
            None => (0, size, StatusCode::OK),
            Some((from, to)) if from < size => {
                let to = to.map_or(size, |last| last.saturating_add(1)).min(size);
                headers.push(("content-range", format!("bytes {from}-{}/{size}", to - 1)));
                (from, to, StatusCode::PARTIAL_CONTENT)
            }
            Some(_) => {
                let message = format!("range not satisfiable: blob size is {size} bytes");
                return Err(RegistryError::new(StatusCode::RANGE_NOT_SATISFIABLE, "SIZE_INVALID", message));
            }
        };
        file.seek(SeekFrom::Start(from)).await.map_err(disk)?;
        headers.push(("content-length", (to - from).to_string()));
        let chunks = ReaderStream::with_capacity(file.take(to - from), CHUNK_BYTES);
        Ok(with_body(status, &headers, Body::from_stream(chunks)))
    }

    /// Opens the first usable base. It must be in the same repository, because a delta reveals parts of its base.
    async fn find_base(
        &self,
        repository: &Repository,
        bases: &[Digest],
    ) -> Result<Option<Content>, RegistryError> {
        for base in bases {
            if let Some(Link { size, .. }) = self.0.metadata.get_link(repository, base).await?
                && let Some(path) = self.0.blobs.find(base, size)
                && let Ok(content) = Content::open(*base, &path, 0)
            {
                return Ok(Some(content));
            }
        }
        Ok(None)
    }

    pub(crate) async fn delete_blob(&self, repository: &Repository, digest: &Digest) -> HandlerResult {
        let key = crate::metadata::link_key(repository.as_str(), digest);
        if !self.0.metadata.delete_keys(vec![key]).await? {
            return Err(RegistryError::not_found("BLOB_UNKNOWN", digest));
        }
        self.note_link_change();
        self.trigger_gc();
        Ok(empty(StatusCode::ACCEPTED, &[]))
    }

    pub(crate) async fn list_tags(&self, repository: &Repository, parts: &Parts) -> HandlerResult {
        let name = repository.as_str();
        let metadata = &self.0.metadata;
        let last: String = parameter(parts, "last").unwrap_or_default().chars().take(TAG_CHARS_MAX).collect();
        // Besides the page, this reads `last` itself, and one tag that shows whether there is another page.
        let found = metadata.tags(repository, &last, Some(PAGE_MAX + 2)).await?;
        if found.is_empty() && (last.is_empty() || metadata.tags(repository, "", Some(1)).await?.is_empty()) {
            return Err(RegistryError::not_found("NAME_UNKNOWN", name));
        }

        let tags: Vec<String> = found.into_iter().map(|(tag, _)| tag).collect();
        let (page, link) = paginate(tags, parts, &format!("/v2/{name}/tags/list"));
        Ok(json(&json!({"name": name, "tags": page}), link))
    }

    pub(crate) async fn catalog(&self, parts: &Parts) -> HandlerResult {
        let tags = self.0.metadata.inventory_of(tag_keys()).await?.tags;
        let mut names: Vec<String> = tags.into_iter().map(|(repository, ..)| repository).collect();
        names.sort();
        names.dedup();
        let (page, link) = paginate(names, parts, "/v2/_catalog");
        Ok(json(&json!({"repositories": page}), link))
    }
}

/// Paginates a sorted list by the `n` and `last` parameters. Also returns the next page's `Link` header.
fn paginate(mut names: Vec<String>, parts: &Parts, path: &str) -> (Vec<String>, Option<String>) {
    let query = form_urlencoded::parse(parts.uri.query().unwrap_or_default().as_bytes());
    let mut count = PAGE_MAX;
    let mut last = String::new();
    for (key, value) in query {
        match &*key {
            "n" => count = value.parse().unwrap_or(PAGE_MAX).min(PAGE_MAX),
            "last" => last = value.into_owned(),
            _ => {}
        }
    }
    if !last.is_empty() {
        names.retain(|name| *name > last);
    }
    if names.len() <= count {
        return (names, None);
    }
    names.truncate(count);
    let link = names.last().map(|last| {
        let last: String = form_urlencoded::byte_serialize(last.as_bytes()).collect();
        format!("<{path}?n={count}&last={last}>; rel=\"next\"")
    });
    (names, link)
}

/// Parses `bytes=<first>-[<last>]`. Other forms get the whole blob, as HTTP allows.
fn parse_range(value: &str) -> Option<(u64, Option<u64>)> {
    let (first, last) = value.trim().strip_prefix("bytes=")?.split_once('-')?;
    let first = first.parse().ok()?;
    match last {
        "" => Some((first, None)),
        last => last.parse().ok().filter(|last| *last >= first).map(|last| (first, Some(last))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::Request;

    #[test]
    fn parses_range_header() {
        for (text, range) in [
            ("bytes=5-", Some((5, None))),
            ("bytes=0-9", Some((0, Some(9)))),
            ("bytes=9-0", None),
            ("bytes=-5", None),
            ("bytes=0-1,3-4", None),
            ("lines=1-", None),
        ] {
            assert_eq!(parse_range(text), range, "{text}");
        }
    }

    #[test]
    fn paginates_long_lists() {
        let names = || ["a", "b", "c"].map(str::to_owned).to_vec();
        let ask = |query: &str| {
            let (parts, ()) = Request::get(format!("/x?{query}")).body(()).unwrap().into_parts();
            paginate(names(), &parts, "/x")
        };
        assert_eq!(ask(""), (names(), None));
        let (first, link) = ask("n=2");
        assert_eq!((first.len(), link.as_deref()), (2, Some("</x?n=2&last=b>; rel=\"next\"")));
        assert_eq!(ask("n=2&last=b"), (vec!["c".to_owned()], None));
        assert_eq!(ask("n=0"), (vec![], None));
    }
}
