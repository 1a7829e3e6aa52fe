//! One attempt to fetch a URL, including its redirects.

use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use wasip2::sockets::network::ErrorCode;

use crate::http::Head;
use crate::net::{Connection, Deadline, lookup};
use crate::options::{Options, absolute, basic};
use crate::url::Url;
use crate::{Failure, tls};

/// Default for `--connect-timeout`.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(300);
/// Default for `--max-redirs`.
const REDIRECTS_MAX: u32 = 50;

trait Stream: Read + Write {}
impl<T: Read + Write> Stream for T {}

/// The outcome of an attempt.
#[derive(Default)]
pub struct Transfer {
    pub code: u8,
    pub error: String,
    pub url: String,
    /// The last response.
    pub head: Head,
    /// The redirect that was not followed.
    pub location: Option<String>,
    pub peer: Option<IpAddr>,
    pub redirects: u32,
    pub body_bytes: u64,
    pub duration: Duration,
}

impl Transfer {
    /// Fetches the URL at this position in the options.
    pub fn run(options: &Options, index: usize) -> Self {
        let mut transfer = Self::default();
        let started = Instant::now();
        (transfer.code, transfer.error) = transfer.fetch(options, index).err().unwrap_or_default();
        transfer.duration = started.elapsed();
        transfer
    }

    fn fetch(&mut self, options: &Options, index: usize) -> Result<(), Failure> {
        let deadline = Deadline::after(options.limit);
        let first = Url::parse(&options.urls[index])?;
        let mut url = first.clone();
        let mut body = options.body.as_deref();
        if let Some(query) = body.take_if(|_| options.body_as_query) {
            url.target.push(if url.target.contains('?') { '&' } else { '?' });
            url.target += &String::from_utf8_lossy(query);
        }
        let remote_name = first.path().rsplit('/').next().unwrap_or_default();
        let path = options.outputs.get(index).map_or("-", |path| path.as_deref().unwrap_or(remote_name));
        let mut output = Output { path, file: None };
        let mut dump = options.header_file.as_deref().map(|path| Output { path, file: None });
        let mut input = loop {
            self.url = url.origin() + &url.target;
            let mut stream = self.connect(options, &url, deadline)?;
            let request = request_head(options, &first, &url, body);
            trace(options, '>', &request);
            // A server can respond and close before it has read the body. Otherwise, reading fails too.
            let _ = [request.as_bytes(), body.unwrap_or_default()]
                .iter()
                .try_for_each(|part| stream.write_all(part))
                .and_then(|()| stream.flush());
            let mut input = BufReader::new(stream);
            loop {
                self.head = Head::read(&mut input)?;
                trace(options, '<', &String::from_utf8_lossy(&self.head.raw));
                let included = (options.include_headers || options.head_only).then_some(&mut output);
                dump.iter_mut().chain(included).try_for_each(|output| output.write(&self.head.raw))?;
                if self.head.status >= 200 || self.head.status == 101 {
                    break;
                }
            }
            let location = self.head.header("Location").filter(|_| (300..400).contains(&self.head.status));
            self.location = location.map(|location| url.join(location));
            let Some(location) = self.location.take_if(|_| options.follow_redirects) else { break input };
            if self.redirects == options.redirects_max.unwrap_or(REDIRECTS_MAX) {
                return Err((47, format!("Maximum ({}) redirects followed", self.redirects)));
            }
            self.redirects += 1;
            url = Url::parse(&location)?;
            body = body.filter(|_| !(301..=303).contains(&self.head.status));
        };
        let has_failed = self.head.status >= 400 && (options.fail_on_error || options.fail_with_body);
        if !options.head_only && (!has_failed || options.fail_with_body) {
            // Create the file even if the body is empty.
            output.write(&[])?;
            self.head.copy_body(&mut input, &mut |bytes| {
                self.body_bytes += bytes.len() as u64;
                output.write(bytes)
            })?;
        }
        if has_failed {
            return Err((22, format!("The requested URL returned error: {}", self.head.status)));
        }
        Ok(())
    }

    fn connect(
        &mut self,
        options: &Options,
        url: &Url,
        deadline: Deadline,
    ) -> Result<Box<dyn Stream>, Failure> {
        let host = url.host.as_str();
        let port = url.port;
        let setup = deadline.min(Deadline::after(options.connect_timeout.or(Some(CONNECT_TIMEOUT))));
        let mut failure = (6, format!("Could not resolve host: {host}"));
        let given = options
            .resolve
            .iter()
            .find(|mapping| [host, "*"].contains(&mapping.0.as_str()) && mapping.1 == port);
        let addresses = match given.map_or_else(|| lookup(host, setup), |mapping| Ok(vec![mapping.2])) {
            Ok(addresses) => addresses,
            Err(ErrorCode::Timeout) => return Err((28, "Resolving timed out".to_owned())),
            Err(_) => return Err(failure),
        };
        for ip in addresses.into_iter().filter(|ip| ip.is_ipv4() || !options.ipv4_only) {
            let mut socket = match Connection::open(options.source, ip, port, setup) {
                Ok(socket) => socket,
                Err(ErrorCode::Timeout) => return Err((28, "Connection timed out".to_owned())),
                Err(code) => {
                    let reason = code.name().replace('-', " ").replace("connection", "Connection");
                    failure = (7, format!("Failed to connect to {host} port {port}: {reason}"));
                    continue;
                }
            };
            self.peer = Some(ip);
            trace(options, '*', &format!("Connected to {host} ({ip}) port {port}"));
            if !url.is_https {
                socket.deadline = deadline;
                return Ok(Box::new(socket));
            }
            let mut stream = tls::handshake(options, host, socket)?;
            stream.sock.deadline = deadline;
            return Ok(Box::new(stream));
        }
        Err(failure)
    }
}

/// Builds the request for `url`, which is `first` or a redirect from it.
fn request_head(options: &Options, first: &Url, url: &Url, body: Option<&[u8]>) -> String {
    let method = match &options.method {
        Some(method) => method,
        None if options.head_only => "HEAD",
        None if body.is_some() => "POST",
        None => "GET",
    };
    // A redirect must not pass credentials to another server.
    let is_same_origin = url.origin() == first.origin();
    let given = options.headers.iter().filter(|(name, _)| match name.to_ascii_lowercase().as_str() {
        "authorization" | "cookie" => is_same_origin,
        "host" => url.host == first.host,
        _ => true,
    });
    let credentials = if is_same_origin { &first.credentials } else { &url.credentials };
    let json_or = |other| String::from(if options.is_json { "application/json" } else { other });
    let defaults = [
        ("Host", Some(url.authority.clone())),
        ("Authorization", credentials.as_deref().map(basic)),
        ("User-Agent", Some(concat!("curl/", env!("CARGO_PKG_VERSION")).to_owned())),
        ("Accept", Some(json_or("*/*"))),
        ("Content-Length", body.map(|body| body.len().to_string())),
        ("Content-Type", body.map(|_| json_or("application/x-www-form-urlencoded"))),
    ];
    let lines = defaults
        .iter()
        .filter(|(name, _)| !given.clone().any(|(key, _)| key.eq_ignore_ascii_case(name)))
        .filter_map(|(name, value)| Some((*name, value.as_ref()?)))
        .chain(given.clone().map(|(name, value)| (name.as_str(), value)))
        .filter(|(_, value)| !value.is_empty())
        .map(|(name, value)| format!("{name}: {value}\r\n"));
    format!("{method} {} HTTP/1.1\r\n{}\r\n", url.target, lines.collect::<String>())
}

/// Prints lines for `--verbose`, in one write so that standard output cannot split them in the log.
fn trace(options: &Options, prefix: char, text: &str) {
    if options.verbose {
        let lines: String = text.lines().map(|line| format!("{prefix} {line}\n")).collect();
        let _ = io::stderr().write_all(lines.as_bytes());
    }
}

/// A destination that is opened by the first write, so that a failed request leaves no file.
struct Output<'a> {
    path: &'a str,
    file: Option<File>,
}

impl Output<'_> {
    fn write(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        let writer: &mut dyn Write = match (self.path, &mut self.file) {
            ("-" | "/dev/stdout", _) => &mut io::stdout(),
            ("/dev/stderr", _) => &mut io::stderr(),
            (_, Some(file)) => file,
            (path, file) => file.insert(File::create(absolute(path)).map_err(write_failed)?),
        };
        writer.write_all(bytes).and_then(|()| writer.flush()).map_err(write_failed)
    }
}

pub fn write_failed(error: io::Error) -> Failure {
    (23, format!("Failure writing output to destination: {error}"))
}
