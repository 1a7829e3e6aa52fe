//! `GET /logs/…`: serves log files, as upstream serves `/var/log`. Only container logs exist here, under
//! `pods`. Pod and container names never need escaping.

use std::io;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::http::{StatusCode, Uri, header};
use axum::response::{Html, IntoResponse, Response};
use tokio::fs::{self, File};
use tokio::io::AsyncReadExt as _;
use tokio_util::io::ReaderStream;

use super::Host;

const PREFIX: &str = "/logs/";
const PODS: &str = "pods";

/// Serves a file or a directory listing.
pub(super) async fn serve(State(host): State<Arc<Host>>, uri: Uri) -> Response {
    let Some(path) = uri.path().strip_prefix(PREFIX) else { return redirect_to_dir("logs") };
    if path.is_empty() {
        return listing(&[format!("{PODS}/")]);
    }
    let Some(file_path) = resolve(&host.config.log_dir, path) else { return not_found() };
    match serve_path(&file_path, path).await {
        Ok(response) => response,
        Err(error) if error.kind() == io::ErrorKind::NotFound => not_found(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")).into_response(),
    }
}

async fn serve_path(file_path: &Path, path: &str) -> io::Result<Response> {
    let found = fs::metadata(file_path).await?;
    if !found.is_dir() {
        // Send only the current length, even if the file grows.
        let file = File::open(file_path).await?.take(found.len());
        let head = [
            (header::CONTENT_TYPE, "text/plain; charset=utf-8".to_owned()),
            (header::CONTENT_LENGTH, found.len().to_string()),
        ];
        return Ok((head, Body::from_stream(ReaderStream::new(file))).into_response());
    }
    if !path.ends_with('/') {
        return Ok(redirect_to_dir(path.rsplit('/').next().unwrap_or(path)));
    }
    let mut entries = fs::read_dir(file_path).await?;
    let mut names = Vec::new();
    while let Some(entry) = entries.next_entry().await? {
        let end = if entry.file_type().await?.is_dir() { "/" } else { "" };
        names.push(format!("{}{end}", entry.file_name().to_string_lossy()));
    }
    names.sort();
    Ok(listing(&names))
}

/// Maps a path below `/logs/` to a file path; `None` if it is outside the pods' logs.
fn resolve(log_dir: &Path, path: &str) -> Option<PathBuf> {
    let below = Path::new(path).strip_prefix(PODS).ok()?;
    let is_below = below.components().all(|part| matches!(part, Component::Normal(_)));
    is_below.then(|| log_dir.join(below))
}

fn listing(names: &[String]) -> Response {
    let links: String = names.iter().map(|name| format!("<a href=\"{name}\">{name}</a>\n")).collect();
    Html(format!("<!doctype html>\n<pre>\n{links}</pre>\n")).into_response()
}

/// Redirects to the path with a trailing slash, which a listing's relative links need.
fn redirect_to_dir(name: &str) -> Response {
    (StatusCode::MOVED_PERMANENTLY, [(header::LOCATION, format!("{name}/"))]).into_response()
}

fn not_found() -> Response {
    (StatusCode::NOT_FOUND, "404 page not found\n").into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn serves_only_pod_log_files_and_directories() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join("ns_p_u/c")).unwrap();
        std::fs::write(dir.path().join("ns_p_u/c/0.log"), "said\n").unwrap();
        let cases = [
            ("pods/", 200, "<!doctype html>\n<pre>\n<a href=\"ns_p_u/\">ns_p_u/</a>\n</pre>\n"),
            ("pods", 301, ""),
            ("pods/ns_p_u/c/0.log", 200, "said\n"),
        ];
        for (path, code, expected) in cases {
            let response = serve_path(&resolve(dir.path(), path).unwrap(), path).await.unwrap();
            assert_eq!(response.status(), code, "{path}");
            let body = axum::body::to_bytes(response.into_body(), 1024).await.unwrap();
            assert_eq!(body, expected, "{path}");
        }
        for path in ["pods/../x", "syslog", "podsy/x", "/etc/passwd"] {
            assert_eq!(resolve(dir.path(), path), None, "{path}");
        }
    }
}
