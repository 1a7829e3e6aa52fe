//! `wget`, using the host's HTTP client through `wasi:http`.

use std::io::Write as _;

use wasip2::http::outgoing_handler;
use wasip2::http::types::{
    ErrorCode as HttpError, Fields, IncomingResponse, Method, OutgoingBody, OutgoingRequest, RequestOptions,
    Scheme,
};
use wasip2::io::streams::StreamError;

use super::{CHUNK_BYTES, WRITE_BYTES, seconds};
use crate::io::{Io, Output};
use crate::paths::absolute;
use crate::{CommandResult, process};

/// Maximum number of redirects to follow.
const REDIRECTS_MAX: usize = 10;
/// The environment variable that holds the path of the trusted CA bundle.
const CA_FILE_VAR: &str = "SSL_CERT_FILE";

/// Parsed `wget` options.
#[derive(Default)]
struct Options {
    url: String,
    quiet: bool,
    spider: bool,
    show_headers: bool,
    file: Option<String>,
    headers: Vec<(String, String)>,
    body: Option<Vec<u8>>,
    timeout_s: Option<u64>,
    ca_file: Option<String>,
}

impl Options {
    fn new(args: &[String]) -> Result<Self, String> {
        let mut options = Self::default();
        let mut args = args.iter();
        while let Some(arg) = args.next() {
            let (name, joined) = match arg.split_once('=').filter(|_| arg.starts_with("--")) {
                Some((name, value)) => (name, Some(value.to_owned())),
                None => (arg.as_str(), None),
            };
            let mut value =
                || joined.clone().or_else(|| args.next().cloned()).ok_or(format!("{name} requires a value"));
            match name {
                "-q" | "--quiet" | "-nv" => options.quiet = true,
                "-O" | "--output-document" => options.file = Some(value()?),
                "-qO-" | "-O-" => {
                    (options.quiet, options.file) = (options.quiet || name == "-qO-", Some("-".to_owned()))
                }
                "-qO" => (options.quiet, options.file) = (true, Some(value()?)),
                "-T" | "--timeout" => options.timeout_s = Some(seconds(&value()?)?),
                "-S" | "--server-response" => options.show_headers = true,
                "--spider" => options.spider = true,
                "-U" | "--user-agent" => options.headers.push(("User-Agent".to_owned(), value()?)),
                "--header" => {
                    let text = value()?;
                    let (name, value) = text
                        .split_once(':')
                        .ok_or(format!("invalid header '{text}': expected NAME: VALUE"))?;
                    options.headers.push((name.to_owned(), value.trim().to_owned()));
                }
                "--post-data" => options.body = Some(value()?.into_bytes()),
                "--post-file" => {
                    let path = value()?;
                    options.body = Some(std::fs::read(absolute(&path)).map_err(crate::files::failed(&path))?);
                }
                "--ca-certificate" => options.ca_file = Some(absolute(&value()?)),
                "--no-check-certificate" => {
                    return Err(format!(
                        "{name}: certificates are always checked; use --ca-certificate to trust a custom CA"
                    ));
                }
                _ if name.starts_with("-T") => options.timeout_s = Some(seconds(&name[2..])?),
                _ if name.starts_with('-') => return Err(format!("invalid option {name}")),
                _ => options.url.clone_from(arg),
            }
        }
        if options.url.is_empty() { Err("missing URL".to_owned()) } else { Ok(options) }
    }
}

/// Sends a request and waits for the response headers.
fn fetch(options: &Options, url: &str) -> Result<IncomingResponse, String> {
    let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
    let scheme = match scheme {
        "http" => Scheme::Http,
        "https" => Scheme::Https,
        other => return Err(format!("unsupported URL scheme '{other}': expected http or https")),
    };
    let (authority, path) = rest.find('/').map_or((rest, "/"), |at| rest.split_at(at));
    let headers = Fields::new();
    let defaults = [("User-Agent".to_owned(), "Wget".to_owned())];
    let has = |name: &str| options.headers.iter().any(|(given, _)| given.eq_ignore_ascii_case(name));
    let form = ("Content-Type".to_owned(), "application/x-www-form-urlencoded".to_owned());
    let form = options.body.iter().map(|_| form.clone()).filter(|(name, _)| !has(name));
    for (name, value) in
        defaults.iter().filter(|(name, _)| !has(name)).cloned().chain(form).chain(options.headers.clone())
    {
        // `wasi:http` derives the `Host` header from the URL.
        if !name.eq_ignore_ascii_case("host") {
            headers.append(&name, value.as_bytes()).map_err(|error| format!("{name}: {error}"))?;
        }
    }
    if let Some(body) = &options.body {
        headers
            .append("Content-Length", body.len().to_string().as_bytes())
            .map_err(|error| error.to_string())?;
    }
    let request = OutgoingRequest::new(headers);
    let invalid = |()| format!("bad URL '{url}'");
    request.set_method(if options.body.is_some() { &Method::Post } else { &Method::Get }).map_err(invalid)?;
    request.set_scheme(Some(&scheme)).map_err(invalid)?;
    request.set_authority(Some(authority)).map_err(invalid)?;
    request.set_path_with_query(Some(path)).map_err(invalid)?;
    let limits = options.timeout_s.map(|timeout_s| {
        let (options, limit) = (RequestOptions::new(), Some(timeout_s.saturating_mul(1_000_000_000)));
        let _ = options.set_connect_timeout(limit);
        let _ = options.set_first_byte_timeout(limit);
        let _ = options.set_between_bytes_timeout(limit);
        options
    });
    let failed = |error: HttpError| match error {
        HttpError::ConnectionRefused => {
            format!("can't connect to remote host ({authority}): Connection refused")
        }
        HttpError::DnsError(_) => format!("bad address '{authority}'"),
        HttpError::ConnectionTimeout | HttpError::ConnectionReadTimeout => "download timed out".to_owned(),
        other => format!("{authority}: {other}"),
    };
    let body = request.body().map_err(|()| "failed to open the request body")?;
    let pending = outgoing_handler::handle(request, limits).map_err(failed)?;
    if let Some(bytes) = &options.body {
        let stream = body.write().map_err(|()| "failed to open the request body")?;
        let mut pieces = bytes.chunks(WRITE_BYTES);
        pieces
            .try_for_each(|piece| stream.blocking_write_and_flush(piece))
            .map_err(|error| error.to_string())?;
    }
    OutgoingBody::finish(body, None).map_err(failed)?;
    pending.subscribe().block();
    pending.get().and_then(Result::ok).ok_or("no response from server")?.map_err(failed)
}

/// `wget [-q] [-S] [-T SECONDS] [-O FILE] [--header TEXT] [--post-data TEXT] [--post-file FILE] [--spider]
/// [--ca-certificate FILE] URL`
pub fn wget(args: &[String], io: &mut Io) -> CommandResult {
    let options = Options::new(args)?;
    if let Some(file) =
        options.ca_file.as_ref().filter(|file| std::env::var(CA_FILE_VAR).as_ref() != Ok(*file))
    {
        // The host reads the CA bundle path from the process environment, so run again with it set.
        let mut environment: Vec<(String, String)> = std::env::vars().collect();
        environment.push((CA_FILE_VAR.to_owned(), file.clone()));
        let command: Vec<String> = std::iter::once("wget".to_owned()).chain(args.iter().cloned()).collect();
        return Ok(process::run(&command, environment, &absolute("."), io));
    }
    let mut url = options.url.clone();
    for _ in 0..=REDIRECTS_MAX {
        if !options.quiet {
            io.eprintln(&format!("Connecting to {url}"));
        }
        let response = fetch(&options, &url)?;
        let (status, headers) = (response.status(), response.headers().entries());
        if options.show_headers {
            io.eprintln(&format!("  HTTP/1.1 {status}"));
            for (name, value) in &headers {
                io.eprintln(&format!("  {name}: {}", String::from_utf8_lossy(value)));
            }
        }
        let location = headers.iter().find(|(name, _)| name.eq_ignore_ascii_case("location"));
        match (status, location) {
            (300..=399, Some((_, location))) => {
                url = resolve_redirect(&url, &String::from_utf8_lossy(location))
            }
            (200..=299, _) if options.spider => return Ok(0),
            (200..=299, _) => return save(&options, &url, &response, io),
            _ => return Err(format!("server returned error: HTTP/1.1 {status}")),
        }
    }
    Err("too many redirections".to_owned())
}

/// Resolves a redirect location against the current URL.
fn resolve_redirect(url: &str, location: &str) -> String {
    if location.contains("://") {
        return location.to_owned();
    }
    let begin = url.find("://").map_or(0, |at| at + 3);
    let host = url[begin..].find('/').map_or(url.len(), |at| begin + at);
    match location.starts_with('/') {
        true => format!("{}{location}", &url[..host]),
        false => format!(
            "{}/{location}",
            url.rsplit_once('/').map_or(url, |(dir, _)| if dir.len() < host { &url[..host] } else { dir })
        ),
    }
}

fn save(options: &Options, url: &str, response: &IncomingResponse, io: &mut Io) -> CommandResult {
    let path =
        url.split_once("://").map_or(url, |(_, rest)| rest).split(['?', '#']).next().unwrap_or_default();
    let name =
        path.split_once('/').and_then(|(_, path)| path.rsplit('/').next()).filter(|name| !name.is_empty());
    let name = options.file.clone().unwrap_or_else(|| name.unwrap_or("index.html").to_owned());
    let mut out = match name.as_str() {
        "-" => io.output.clone(),
        _ => {
            let path = absolute(&name);
            let file = std::fs::File::create(&path).map_err(crate::files::failed(&name))?;
            Output::File { file: file.into(), path: path.into() }
        }
    };
    let body = response.consume().map_err(|()| "failed to open the response body")?;
    let stream = body.stream().map_err(|()| "failed to open the response body")?;
    loop {
        match stream.blocking_read(CHUNK_BYTES) {
            Ok(bytes) => out.write_all(&bytes).map_err(|error| error.to_string())?,
            Err(StreamError::Closed) => return Ok(0),
            Err(StreamError::LastOperationFailed(error)) => {
                return Err(format!("failed to read the response body: {}", error.to_debug_string()));
            }
        }
    }
}
