//! A subset of `curl`. Each request opens a new connection, so a Service can pick a different endpoint each
//! time.

use std::fs;
use std::io::Write as _;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use wasip2::sockets::network::ErrorCode;
use wstd::future::FutureExt as _;
use wstd::time::Timer;

use crate::CommandResult;
use crate::http::{ClientRequest, ClientResponse, Headers, send_request};
use crate::net::{Connection, describe_error, host_and_port, lookup};

/// Default for `--connect-timeout`.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(300);
/// Maximum number of redirects to follow.
const REDIRECTS_MAX: usize = 50;

/// A curl exit code and its error message.
type Failure = (u8, String);

#[derive(Default)]
struct Options {
    url: String,
    method: Option<String>,
    headers: Headers,
    body: Vec<u8>,
    output: Option<String>,
    format: Option<String>,
    source: Option<IpAddr>,
    connect_timeout: Option<Duration>,
    limit: Option<Duration>,
    include_headers: bool,
    head_only: bool,
    follow_redirects: bool,
    fail_on_error: bool,
    is_silent: bool,
    show_errors: bool,
}

/// `curl [-fgiIkLqsSv] [-X METHOD] [-H HEADER]… [-d TEXT] [-o FILE] [-w FORMAT] [-m SECONDS] [--connect-timeout SECONDS]
/// [--interface ADDRESS] URL`
pub async fn main(args: &[String]) -> CommandResult {
    let options = Options::new(args)?;
    let transfer = run(&options);
    let done = match options.limit {
        Some(limit) => transfer.timeout(Timer::after(limit.into()).wait()).await.unwrap_or_else(|_| {
            Err((28, format!("Operation timed out after {} milliseconds", limit.as_millis())))
        }),
        None => transfer.await,
    };
    Ok(done.map_or_else(
        |(code, reason)| {
            if !options.is_silent || options.show_errors {
                eprintln!("curl: ({code}) {reason}");
            }
            code
        },
        |()| 0,
    ))
}

impl Options {
    fn new(args: &[String]) -> Result<Self, String> {
        let mut options = Self::default();
        let mut args = args.iter();
        while let Some(arg) = args.next() {
            let names: Vec<String> = match arg.strip_prefix("--") {
                Some(name) => vec![name.to_owned()],
                None if arg.len() > 1 && arg.starts_with('-') => arg[1..].chars().map(String::from).collect(),
                None => {
                    options.url.clone_from(arg);
                    continue;
                }
            };
            for name in names {
                let mut value =
                    || args.next().cloned().ok_or_else(|| format!("option {arg}: requires parameter"));
                match name.as_str() {
                    // These have no effect: there is no config file, URL globbing, progress meter or verbose
                    // output.
                    "q" | "disable" | "g" | "globoff" | "v" | "verbose" | "http1.1" | "no-progress-meter" => {
                    }
                    "s" | "silent" => options.is_silent = true,
                    "S" | "show-error" => options.show_errors = true,
                    "f" | "fail" => options.fail_on_error = true,
                    "i" | "include" => options.include_headers = true,
                    "I" | "head" => options.head_only = true,
                    "L" | "location" => options.follow_redirects = true,
                    "X" | "request" => options.method = Some(value()?),
                    "H" | "header" => {
                        let text = value()?;
                        let (name, value) = text
                            .split_once(':')
                            .ok_or_else(|| format!("invalid header '{text}': expected NAME: VALUE"))?;
                        options.headers.push((name.to_owned(), value.trim().to_owned()));
                    }
                    "d" | "data" | "data-raw" => options.body = value()?.into_bytes(),
                    "o" | "output" => options.output = Some(value()?),
                    "w" | "write-out" => options.format = Some(value()?),
                    "m" | "max-time" => options.limit = Some(seconds(&value()?)?),
                    "connect-timeout" => options.connect_timeout = Some(seconds(&value()?)?),
                    "interface" => {
                        options.source =
                            Some(value()?.parse().map_err(|_| "--interface requires an address")?)
                    }
                    "url" => options.url = value()?,
                    other => return Err(format!("option {other}: is not supported")),
                }
            }
        }
        if options.url.is_empty() { Err("no URL specified".to_owned()) } else { Ok(options) }
    }

    /// Builds the request for an authority and request target.
    fn build_request(&self, authority: &str, target: &str) -> ClientRequest {
        let has = |name: &str| self.headers.iter().any(|(key, _)| key.eq_ignore_ascii_case(name));
        let defaults = [("User-Agent", "curl"), ("Accept", "*/*")];
        let defaults = defaults
            .into_iter()
            .filter(|(name, _)| !has(name))
            .map(|(name, value)| (name.to_owned(), value.to_owned()));
        let mut headers: Headers = defaults.chain(self.headers.clone()).collect();
        let is_form = !self.body.is_empty() && !has("Content-Type");
        headers.extend(
            is_form.then(|| ("Content-Type".to_owned(), "application/x-www-form-urlencoded".to_owned())),
        );
        let authority = headers
            .extract_if(.., |(name, _)| name.eq_ignore_ascii_case("host"))
            .last()
            .map_or(authority.to_owned(), |(_, host)| host);
        let method = match &self.method {
            Some(method) => method,
            None if self.head_only => "HEAD",
            None if !self.body.is_empty() => "POST",
            None => "GET",
        };
        ClientRequest {
            authority,
            method: method.to_owned(),
            target: target.to_owned(),
            headers,
            body: self.body.clone(),
        }
    }
}

fn seconds(text: &str) -> Result<Duration, String> {
    let seconds = text.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    seconds.ok_or_else(|| format!("{text}: expected a number of seconds"))
}

async fn run(options: &Options) -> Result<(), Failure> {
    let mut url = options.url.clone();
    for _ in 0..=REDIRECTS_MAX {
        let (authority, target) = split_url(&url)?;
        let response = exchange(options, &authority, &target).await?;
        let location =
            response.headers.iter().find(|(name, _)| name == "Location").map(|(_, value)| value.clone());
        match location {
            Some(location) if options.follow_redirects && (300..400).contains(&response.status) => {
                url =
                    if location.contains("://") { location } else { format!("http://{authority}{location}") };
            }
            _ => return print_response(options, &response),
        }
    }
    Err((47, format!("Maximum ({REDIRECTS_MAX}) redirects followed")))
}

/// Splits a URL into its authority and request target.
fn split_url(url: &str) -> Result<(String, String), Failure> {
    let rest = match url.split_once("://") {
        Some(("http", rest)) => rest,
        Some((other, _)) => {
            return Err((1, format!("Protocol \"{other}\" not supported; use wget for HTTPS")));
        }
        None => url,
    };
    let end = rest.find(['/', '?']).unwrap_or(rest.len());
    let (authority, target) = rest.split_at(end);
    let slash = if target.starts_with('/') { "" } else { "/" };
    Ok((authority.to_owned(), format!("{slash}{target}")))
}

async fn exchange(options: &Options, authority: &str, target: &str) -> Result<ClientResponse, Failure> {
    let has_port = authority.rsplit(']').next().is_some_and(|rest| rest.contains(':'));
    let address = if has_port { authority.to_owned() } else { format!("{authority}:80") };
    let (host, port) = host_and_port(&address).map_err(|reason| (3, reason))?;
    let ip = lookup(host).await.map_err(|_| (6, format!("Could not resolve host: {host}")))?;
    let address = SocketAddr::new(ip, port);
    let limit = options.connect_timeout.unwrap_or(CONNECT_TIMEOUT);
    let connected =
        Connection::connect_from(options.source, address).timeout(Timer::after(limit.into()).wait()).await;
    let connection = connected.unwrap_or(Err(ErrorCode::Timeout)).map_err(|code| match code {
        ErrorCode::Timeout => (28, format!("Connection timed out after {} milliseconds", limit.as_millis())),
        code => (7, format!("Failed to connect to {host} port {port}: {}", describe_error(code))),
    })?;
    send_request(connection, &options.build_request(authority, target)).await.map_err(|reason| {
        match reason.as_str() {
            "EOF" => (52, "Empty reply from server".to_owned()),
            _ => (56, format!("Recv failure: {reason}")),
        }
    })
}

fn print_response(options: &Options, response: &ClientResponse) -> Result<(), Failure> {
    if options.fail_on_error && response.status >= 400 {
        return Err((22, format!("The requested URL returned error: {}", response.status)));
    }
    let mut text = Vec::new();
    if options.include_headers || options.head_only {
        let lines = response.headers.iter().map(|(name, value)| format!("{name}: {value}\r\n"));
        text.extend(format!("HTTP/1.1 {}\r\n{}\r\n", response.status, lines.collect::<String>()).bytes());
    }
    text.extend_from_slice(&response.body);
    let failed = |error: std::io::Error| (23, format!("Failure writing output to destination: {error}"));
    match options.output.as_deref().filter(|path| *path != "-") {
        Some(path) => fs::write(path, text).map_err(failed)?,
        None => std::io::stdout().write_all(&text).map_err(failed)?,
    }
    if let Some(format) = &options.format {
        let code = format!("{:03}", response.status);
        print!(
            "{}",
            format.replace("%{http_code}", &code).replace("%{response_code}", &code).replace("\\n", "\n")
        );
    }
    Ok(())
}
