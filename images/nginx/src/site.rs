//! Maps a request to a file below the document root, and selects the bytes to send.

use std::fs::File;
use std::io::{self, Cursor, ErrorKind, Seek as _, SeekFrom};
use std::ops::RangeInclusive;
use std::path::Path;

use percent_encoding::percent_decode_str;

use crate::cache::Cache;
use crate::headers::Headers;
use crate::response::Response;

const ROOT: &str = "/usr/share/nginx/html";
/// The sizes of files that are compressed, in bytes. Smaller ones gain nothing, and larger ones block other requests.
const COMPRESSED_BYTES: RangeInclusive<u64> = 256..=8 << 20;
/// Content codings and the extensions of files that were compressed in advance, best first.
const PRECOMPRESSED: [(&str, &str); 2] = [("br", "br"), ("gzip", "gz")];
/// Lets the gateway serve a site's files. They change only with the image, and so with the pod, unless they are in a volume.
const GATEWAY_CACHING: &str = "public, max-age=10";

pub struct Site {
    /// Whether a missing file is treated as by nginx, instead of as by static hosting services.
    is_nginx: bool,
    /// The page for the routes of a single-page application.
    fallback: Option<String>,
    cache: Cache,
}

impl Site {
    pub fn new(is_nginx: bool) -> Self {
        let fallback = std::env::var("STATIC_FALLBACK").ok().filter(|page| !page.is_empty());
        Self { is_nginx, fallback: fallback.map(|page| format!("{ROOT}/{page}")), cache: Cache::default() }
    }

    pub fn respond(&mut self, method: &str, target: &str, headers: &Headers) -> Response {
        if !matches!(method, "GET" | "HEAD") {
            return Response::error(405).header("Allow", "GET, HEAD");
        }
        self.route(target, headers).unwrap_or_else(|error| {
            eprintln!("nginx: failed to serve {target}: {error}");
            Response::error(if error.kind() == ErrorKind::PermissionDenied { 403 } else { 500 })
        })
    }

    fn route(&mut self, target: &str, headers: &Headers) -> io::Result<Response> {
        let (encoded, query) = target.split_at(target.find('?').unwrap_or(target.len()));
        let path = percent_decode_str(encoded).decode_utf8_lossy();
        if !path.starts_with('/') || path.contains('\0') || path.split('/').any(|part| part == "..") {
            return Ok(Response::error(400));
        }
        let file = format!("{ROOT}{path}");
        let has_slash = path.ends_with('/');
        let index = format!("{}/index.html", file.trim_end_matches('/'));
        let exact = if has_slash { &index } else { &file };
        if is_file(exact)? {
            return self.file(exact, headers);
        }
        if is_file(&index)? || (self.is_nginx && Path::new(&file).is_dir()) {
            // A location that starts with two slashes would name another host.
            let location = format!("/{}/{query}", encoded.trim_start_matches(['/', '\\']));
            return Ok(if has_slash {
                Response::error(403)
            } else {
                Response::error(301).header("Location", location)
            });
        }
        self.missing(&file, headers)
    }

    fn missing(&mut self, file: &str, headers: &Headers) -> io::Result<Response> {
        let page = (!self.is_nginx).then(|| format!("{file}.html"));
        // A missing script or image must not get a page with status 200.
        let has_extension = file.rsplit('/').next().is_some_and(|name| name.contains('.'));
        let is_route =
            !has_extension || headers.get("accept").is_some_and(|types| types.contains("text/html"));
        if let Some(page) = page
            && is_file(&page)?
        {
            return self.file(&page, headers);
        }
        if let Some(page) = self.fallback.clone()
            && is_route
            && is_file(&page)?
        {
            let response = self.file(&page, headers)?;
            return Ok(if has_extension { response.header("Vary", "Accept") } else { response });
        }
        let page = format!("{ROOT}/404.html");
        if self.is_nginx || !is_file(&page)? {
            return Ok(Response::error(404));
        }
        let file = File::open(&page)?;
        Ok(Response::new(404, file.metadata()?.len(), file).header("Content-Type", media_type(&page)))
    }

    fn file(&mut self, path: &str, headers: &Headers) -> io::Result<Response> {
        // Ranges refer to the uncompressed file.
        let accepts = |coding| headers.get("range").is_none() && headers.accepts_coding(coding);
        let (mut coding, source) = PRECOMPRESSED
            .into_iter()
            .filter(|(coding, _)| accepts(*coding))
            .map(|(coding, extension)| (Some(coding), format!("{path}.{extension}")))
            .find(|(_, source)| Path::new(source).is_file())
            .unwrap_or((None, path.to_owned()));
        let mut file = File::open(&source)?;
        let media_type = media_type(path);
        let length = file.metadata()?.len();
        let hash = self.cache.hash(&source, &file)?;
        let mut compressed = None;
        if coding.is_none()
            && accepts("gzip")
            && COMPRESSED_BYTES.contains(&length)
            && is_compressible(&media_type)
        {
            compressed = self.cache.compress(hash, &file)?;
            coding = compressed.is_some().then_some("gzip");
        }
        let etag = format!("\"{hash:016x}-{}\"", coding.unwrap_or("identity"));
        let mut response =
            match (headers.failed_precondition(&etag), headers.range(&etag, length), compressed) {
                (Some(304), ..) => Response::new(304, 0, io::empty()),
                (Some(status), ..) => return Ok(Response::error(status)),
                (None, Some(range), _) if range.is_empty() => {
                    return Ok(Response::error(416).header("Content-Range", format!("bytes */{length}")));
                }
                (None, Some(range), _) => {
                    file.seek(SeekFrom::Start(range.start))?;
                    Response::new(206, range.end - range.start, file)
                        .header("Content-Range", format!("bytes {}-{}/{length}", range.start, range.end - 1))
                }
                (None, None, Some(content)) => Response::new(200, content.len() as u64, Cursor::new(content)),
                (None, None, None) => Response::new(200, length, file),
            };
        if let Some(coding) = coding.filter(|_| response.status == 200) {
            response = response.header("Content-Encoding", coding);
        }
        if !self.is_nginx {
            response = response.header("Coracle-Cache-Control", GATEWAY_CACHING);
        }
        Ok(response
            .header("Content-Type", media_type)
            .header("ETag", etag)
            .header("Cache-Control", "no-cache")
            .header("Vary", "Accept-Encoding")
            .header("Accept-Ranges", "bytes")
            .header("X-Content-Type-Options", "nosniff"))
    }
}

fn is_file(path: &str) -> io::Result<bool> {
    std::fs::metadata(path).map(|found| found.is_file()).or_else(|error| match error.kind() {
        ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::InvalidFilename => Ok(false),
        _ => Err(error),
    })
}

fn media_type(path: &str) -> String {
    let name = mime_guess::from_path(path).first_raw().unwrap_or("application/octet-stream");
    if name.starts_with("text/") { format!("{name}; charset=utf-8") } else { name.to_owned() }
}

fn is_compressible(media_type: &str) -> bool {
    media_type.starts_with("text/")
        || ["javascript", "json", "xml", "wasm", "ttf"].iter().any(|end| media_type.ends_with(end))
}
