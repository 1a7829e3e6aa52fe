//! Serves the console's static files, embedded or from a directory, in an encoding that the browser accepts.

use std::io::Read as _;
use std::path::PathBuf;

use axum::body::Body;
use bytes::Bytes;
use coracle_api::status::Status;
use coracle_hint::Message;
use http::header::{self, HeaderName, HeaderValue};
use http::request::Parts;
use http::{Response, StatusCode};

use crate::wire::{self, HandlerResult, set_header};

const INDEX: &str = "index.html";
/// The directory of files with content-hashed names.
const ASSETS: &str = "assets/";
/// The placeholder for the CSP nonce in [`INDEX`].
const NONCE: &str = "__CSP_NONCE__";
/// Content codings in order of preference, with their file extensions.
const CODINGS: [(&str, &str); 2] = [("br", "br"), ("gzip", "gz")];
/// The Content-Security-Policy, except `style-src`.
const POLICY: &str = "default-src 'none'; script-src 'self'; img-src 'self' data:; font-src 'self'; \
    connect-src 'self'; worker-src 'self'; manifest-src 'self'; base-uri 'none'; form-action 'none'; \
    frame-ancestors 'none'";

/// The console files in this binary, by path. Empty if the build script could not build the console.
pub static EMBEDDED: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/console.rs"));

/// Explains how to get the console when [`EMBEDDED`] is empty.
#[must_use]
pub fn not_built_message() -> Message {
    Message::new("this binary was built without the web console").hint(
        "install Node.js 26 or later with npm, run `touch ui/package.json` in the source tree, and rebuild",
    )
}

/// The source of the console's files.
#[derive(Debug, Clone)]
pub enum Files {
    /// Embedded in the binary, by path; empty if built without the console. `NAME.gz` may replace `NAME`.
    Embedded(&'static [(&'static str, &'static [u8])]),
    /// A directory that is read on each request.
    Dir(PathBuf),
}

impl Files {
    /// Serves `path` below `/ui/`.
    pub(crate) async fn serve(&self, parts: &Parts, path: &str) -> HandlerResult {
        if path != INDEX
            && is_safe_path(path)
            && let Some(mut response) = self.file(parts, path).await
        {
            let is_hashed = path.starts_with(ASSETS);
            let cache_control = if is_hashed { "public, max-age=31536000, immutable" } else { "no-cache" };
            set_header(&mut response, header::CACHE_CONTROL, cache_control);
            set_header(&mut response, header::CONTENT_TYPE, media_type(path));
            set_header(&mut response, header::VARY, "accept-encoding");
            // Workers and directly opened images use the policy of their own response.
            set_header(&mut response, header::CONTENT_SECURITY_POLICY, POLICY);
            return Ok(response);
        }
        // A stale page must get 404 for its old script, not the index page.
        if path.starts_with(ASSETS) { Err(Status::no_such_path()) } else { self.index().await }
    }

    async fn file(&self, parts: &Parts, path: &str) -> Option<Response<Body>> {
        let accepted = wire::header(parts, "accept-encoding").unwrap_or_default();
        for (coding, extension) in CODINGS.into_iter().filter(|(coding, _)| accepts(accepted, coding)) {
            if let Some(bytes) = self.read(&format!("{path}.{extension}")).await {
                let mut response = Response::new(Body::from(bytes));
                set_header(&mut response, header::CONTENT_ENCODING, coding);
                return Some(response);
            }
        }
        Some(Response::new(Body::from(self.decoded(path).await?)))
    }

    async fn index(&self) -> HandlerResult {
        let Some(page) = self.decoded(INDEX).await else {
            let text = match self {
                Self::Embedded(_) => not_built_message().lines() + "\n",
                Self::Dir(_) => format!("{INDEX} not found in the --console-dir directory.\n"),
            };
            let mut response = wire::empty(StatusCode::NOT_FOUND).map(|_| Body::from(text));
            set_header(&mut response, header::CONTENT_TYPE, "text/plain; charset=utf-8");
            return Ok(response);
        };
        let nonce = format!("{:032x}", rand::random::<u128>());
        let mut response = Response::new(Body::from(String::from_utf8_lossy(&page).replace(NONCE, &nonce)));
        let policy = HeaderValue::try_from(format!("{POLICY}; style-src 'self' 'nonce-{nonce}'"));
        response.headers_mut().insert(header::CONTENT_SECURITY_POLICY, policy.map_err(Status::internal)?);
        set_header(&mut response, header::CONTENT_TYPE, "text/html; charset=utf-8");
        set_header(&mut response, header::CACHE_CONTROL, "no-store");
        set_header(&mut response, header::X_FRAME_OPTIONS, "DENY");
        set_header(&mut response, header::REFERRER_POLICY, "same-origin");
        set_header(&mut response, HeaderName::from_static("cross-origin-opener-policy"), "same-origin");
        Ok(response)
    }

    async fn decoded(&self, path: &str) -> Option<Bytes> {
        if let Some(bytes) = self.read(path).await {
            return Some(bytes);
        }
        let packed = self.read(&format!("{path}.gz")).await?;
        let mut bytes = Vec::new();
        flate2::read::GzDecoder::new(&packed[..]).read_to_end(&mut bytes).ok()?;
        Some(bytes.into())
    }

    async fn read(&self, path: &str) -> Option<Bytes> {
        match self {
            Self::Embedded(files) => {
                files.iter().find(|(name, _)| *name == path).map(|(_, bytes)| Bytes::from_static(bytes))
            }
            Self::Dir(dir) => tokio::fs::read(dir.join(path)).await.ok().map(Bytes::from),
        }
    }
}

/// Whether a path stays inside its directory and has no hidden components.
fn is_safe_path(path: &str) -> bool {
    path.split('/').all(|segment| !segment.is_empty() && !segment.starts_with('.'))
}

/// Whether `Accept-Encoding` lists `coding` with a non-zero weight.
fn accepts(header: &str, coding: &str) -> bool {
    header.split(',').any(|item| {
        let (name, weight) = item.split_once(";q=").unwrap_or((item, "1"));
        name.trim() == coding && weight.trim().parse::<f32>().is_ok_and(|weight| weight > 0.0)
    })
}

fn media_type(path: &str) -> &'static str {
    match path.rsplit('.').next().unwrap_or_default() {
        "js" | "mjs" => "text/javascript; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "txt" | "md" => "text/plain; charset=utf-8",
        "json" | "map" => "application/json",
        "webmanifest" => "application/manifest+json",
        "svg" => "image/svg+xml",
        "png" => "image/png",
        "ico" => "image/x-icon",
        "woff2" => "font/woff2",
        _ => "application/octet-stream",
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    async fn get(files: &Files, path: &str, codings: &str) -> (http::response::Parts, Bytes) {
        let request = http::Request::get("/").header("accept-encoding", codings).body(()).unwrap();
        let answer = files.serve(&request.into_parts().0, path).await;
        let (parts, body) = answer.unwrap_or_else(|status| wire::failure(&status)).into_parts();
        (parts, wire::read_body(body, 1 << 20).await.unwrap())
    }

    #[tokio::test]
    async fn negotiates_encoding_and_rejects_path_traversal() {
        let dir = tempfile::tempdir().unwrap();
        let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        packed.write_all(b"script").unwrap();
        std::fs::create_dir_all(dir.path().join("ui/assets")).unwrap();
        std::fs::write(dir.path().join("ui/assets/a.js.gz"), packed.finish().unwrap()).unwrap();
        std::fs::write(dir.path().join("ui/assets/a.js.br"), "brotli").unwrap();
        std::fs::write(dir.path().join("ui/index.html"), NONCE).unwrap();
        std::fs::write(dir.path().join("secret"), "secret").unwrap();
        let files = Files::Dir(dir.path().join("ui"));

        let (head, body) = get(&files, "assets/a.js", "gzip, br").await;
        assert_eq!((head.headers["content-encoding"].to_str().unwrap(), &body[..]), ("br", &b"brotli"[..]));
        assert!(head.headers["cache-control"].to_str().unwrap().contains("immutable"));
        assert_eq!(get(&files, "assets/a.js", "gzip, br;q=0").await.0.headers["content-encoding"], "gzip");
        assert_eq!(get(&files, "assets/a.js", "").await.1, "script");
        assert_eq!(get(&files, "assets/gone.js", "").await.0.status, 404);

        let mut nonces = std::collections::HashSet::new();
        for path in ["", "index.html", "apps/web", "../secret", dir.path().join("secret").to_str().unwrap()] {
            let (head, nonce) = get(&files, path, "").await;
            let policy = head.headers["content-security-policy"].to_str().unwrap();
            assert!(policy.ends_with(&format!("'nonce-{}'", String::from_utf8_lossy(&nonce))), "{path}");
            assert!(nonces.insert(nonce));
        }
    }

    #[tokio::test]
    async fn a_program_without_the_console_says_how_to_get_it() {
        let (head, text) = get(&Files::Embedded(&[]), "", "").await;
        assert_eq!(head.status, 404);
        assert!(String::from_utf8_lossy(&text).contains("install Node.js"));
    }
}
