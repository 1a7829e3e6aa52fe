//! `test-webserver`: serves files.

use std::fs;
use std::path::{Component, Path, PathBuf};

use crate::CommandResult;
use crate::flags::Flags;
use crate::http::{Request, Response, serve};
use crate::log::log;

/// The index file served for a directory.
const INDEX: &str = "index.html";

/// `test-webserver [--port 80] [--root /]`. `--root` is an extension for the nginx and httpd replacement
/// images.
pub async fn main(args: &[String]) -> CommandResult {
    let flags = Flags::parse(args, &["port", "root"], &[])?;
    let root = PathBuf::from(flags.text("root").unwrap_or("/"));
    let port = flags.value("port", 80)?;
    log!("{} is serving {} on port {port}", std::env::args().next().unwrap_or_default(), root.display());
    serve(port, move |request| std::future::ready(handle_request(&root, &request))).await
}

fn handle_request(root: &Path, request: &Request) -> Response {
    // Drop `..` components so that requests cannot escape the root.
    let path = PathBuf::from(request.path());
    let inner = path.components().filter(|part| matches!(part, Component::Normal(_)));
    let mut path = root.join(inner.collect::<PathBuf>());
    if path.is_dir() && path.join(INDEX).is_file() {
        path.push(INDEX);
    }
    if path.is_dir() {
        return list(&path);
    }
    match fs::read(&path) {
        Ok(content) => {
            let is_page = path.extension().is_some_and(|extension| extension == "html");
            let kind = match std::str::from_utf8(&content) {
                Ok(_) if is_page => "text/html; charset=utf-8",
                Ok(_) => "text/plain; charset=utf-8",
                Err(_) => "application/octet-stream",
            };
            Response::ok(content).with("Content-Type", kind)
        }
        Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => {
            Response::new(403, "403 Forbidden\n")
        }
        Err(_) => Response::new(404, "404 page not found\n"),
    }
}

fn list(path: &Path) -> Response {
    let Ok(entries) = fs::read_dir(path) else { return Response::new(500, "Error reading directory\n") };
    let mut names: Vec<String> = entries
        .flatten()
        .map(|entry| {
            let end = if entry.path().is_dir() { "/" } else { "" };
            entry
                .file_name()
                .to_string_lossy()
                .replace('&', "&amp;")
                .replace('<', "&lt;")
                .replace('"', "&#34;")
                + end
        })
        .collect();
    names.sort_unstable();
    let links: String = names.iter().map(|name| format!("<a href=\"{name}\">{name}</a>\n")).collect();
    Response::ok(format!("<pre>\n{links}</pre>\n")).with("Content-Type", "text/html; charset=utf-8")
}
