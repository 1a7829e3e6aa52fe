//! `wget`, using the host's HTTP client through `wasi:http`.
//!
//! That client derives the `Host` header from the URL, so plain HTTP requests with another host use a socket.

use std::io::Write as _;

use wasip2::http::outgoing_handler;
use wasip2::http::types::{
    ErrorCode as HttpError, Fields, IncomingResponse, Method, OutgoingBody, OutgoingRequest, RequestOptions,
    Scheme,
};
use wasip2::io::streams::{InputStream, StreamError};

use super::{CHUNK_BYTES, Connection, WRITE_BYTES, connect, seconds, wait};
use crate::io::{Io, Output};
use crate::paths::absolute;
use crate::{CommandResult, process};

/// Maximum number of redirects to follow.
const REDIRECTS_MAX: usize = 10;
/// Maximum size of the response headers that are read from a socket.
const HEAD_BYTES_MAX: usize = 64 << 10;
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
    /// The value of a `Host` header, which is not in `headers`.
    host: Option<String>,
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
                    match name.eq_ignore_ascii_case("host") {
                        true => options.host = Some(value.trim().to_owned()),
                        false => options.headers.push((name.to_owned(), value.trim().to_owned())),
                    }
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

    /// The request headers, except for `Host`.
    fn fields(&self) -> Result<Fields, String> {
        let mut all = vec![("User-Agent", "Wget".to_owned())];
        if let Some(body) = &self.body {
            all.push(("Content-Type", "application/x-www-form-urlencoded".to_owned()));
            all.push(("Content-Length", body.len().to_string()));
        }
        all.retain(|(name, _)| !self.headers.iter().any(|(given, _)| given.eq_ignore_ascii_case(name)));
        all.extend(self.headers.iter().map(|(name, value)| (name.as_str(), value.clone())));
        let fields = Fields::new();
        for (name, value) in all {
            fields.append(name, value.as_bytes()).map_err(|error| format!("{name}: {error}"))?;
        }
        Ok(fields)
    }
}

/// A response whose body has not been read.
struct Response {
    status: u16,
    headers: Vec<(String, Vec<u8>)>,
    body: Body,
}

enum Body {
    Client(IncomingResponse),
    Socket(Connection),
}

/// Splits a URL into its scheme, authority and path.
fn split_url(url: &str) -> (&str, &str, &str) {
    let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
    let (authority, path) = rest.find('/').map_or((rest, "/"), |at| rest.split_at(at));
    (scheme, authority, path)
}

/// Sends a request and waits for the response headers.
fn fetch(options: &Options, url: &str) -> Result<Response, String> {
    let (scheme, authority, path) = split_url(url);
    let (_, server, _) = split_url(&options.url);
    // A redirect to the host in the header stays on the same server.
    if let Some(host) =
        options.host.as_deref().filter(|host| scheme == "http" && [server, host].contains(&authority))
    {
        return fetch_as(options, server, host, path);
    }
    let scheme = match scheme {
        "http" => Scheme::Http,
        "https" => Scheme::Https,
        other => return Err(format!("unsupported URL scheme '{other}': expected http or https")),
    };
    let headers = options.fields()?;
    let request = OutgoingRequest::new(headers);
    let invalid = |()| format!("bad URL '{url}'");
    request.set_method(if options.body.is_some() { &Method::Post } else { &Method::Get }).map_err(invalid)?;
    request.set_scheme(Some(&scheme)).map_err(invalid)?;
    request.set_authority(Some(authority)).map_err(invalid)?;
    request.set_path_with_query(Some(path)).map_err(invalid)?;
    let limits = options.timeout_s.map(|timeout_s| {
        let options = RequestOptions::new();
        let limit = Some(timeout_s.saturating_mul(1_000_000_000));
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
    let response = pending.get().and_then(Result::ok).ok_or("no response from server")?.map_err(failed)?;
    let status = response.status();
    let headers = response.headers().entries();
    Ok(Response { status, headers, body: Body::Client(response) })
}

/// Sends a request for `host` to `server`. In HTTP/1.0, the body is not chunked and lasts until the connection closes.
fn fetch_as(options: &Options, server: &str, host: &str, path: &str) -> Result<Response, String> {
    let (name, port) = server.rsplit_once(':').unwrap_or((server, "80"));
    let connection =
        connect(name, port.parse().map_err(|_| format!("bad port '{port}'"))?, options.timeout_s)?;
    let method = if options.body.is_some() { "POST" } else { "GET" };
    let mut request = format!("{method} {path} HTTP/1.0\r\nHost: {host}\r\nConnection: close\r\n");
    for (name, value) in options.fields()?.entries() {
        request += &format!("{name}: {}\r\n", String::from_utf8_lossy(&value));
    }
    connection.send(&[request.as_bytes(), b"\r\n", options.body.as_deref().unwrap_or_default()].concat())?;
    let mut head = Vec::new();
    while !head.ends_with(b"\n\r\n") && !head.ends_with(b"\n\n") {
        if head.len() == HEAD_BYTES_MAX {
            return Err("the response headers are too large".to_owned());
        }
        head.extend(read(&connection.input, 1, options)?.ok_or("no response from server")?);
    }
    let head = String::from_utf8_lossy(&head);
    let status =
        head.split_whitespace().nth(1).and_then(|code| code.parse().ok()).ok_or("invalid HTTP response")?;
    let headers = head.lines().skip(1).filter_map(|line| line.split_once(':'));
    let headers = headers.map(|(name, value)| (name.to_owned(), value.trim().into())).collect();
    Ok(Response { status, headers, body: Body::Socket(connection) })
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
        let Response { status, headers, body } = fetch(&options, &url)?;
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
            (200..=299, _) => return save(&options, &url, &body, io),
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

fn save(options: &Options, url: &str, body: &Body, io: &mut Io) -> CommandResult {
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
    let mut copy = |stream: &InputStream| {
        while let Some(bytes) = read(stream, CHUNK_BYTES, options)? {
            out.write_all(&bytes).map_err(|error| error.to_string())?;
        }
        Ok(0)
    };
    match body {
        Body::Socket(connection) => copy(&connection.input),
        Body::Client(response) => {
            let body = response.consume().map_err(|()| "failed to open the response body")?;
            let stream = body.stream().map_err(|()| "failed to open the response body")?;
            copy(&stream)
        }
    }
}

/// Waits for a part of the response; `None` at its end.
fn read(stream: &InputStream, bytes_max: u64, options: &Options) -> Result<Option<Vec<u8>>, String> {
    wait(&stream.subscribe(), options.timeout_s).map_err(|_| "download timed out")?;
    match stream.read(bytes_max) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(StreamError::Closed) => Ok(None),
        Err(StreamError::LastOperationFailed(error)) => {
            Err(format!("failed to read the response: {}", error.to_debug_string()))
        }
    }
}
