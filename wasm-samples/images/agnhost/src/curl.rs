//! A subset of `curl`. Each request opens a new connection, so a Service can pick a different endpoint each
//! time.

use std::fs;
use std::io::Write as _;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use wasip2::sockets::network::ErrorCode;
use wstd::future::FutureExt as _;
use wstd::time::Timer;

use crate::Outcome;
use crate::http::{Answer, Asked, Headers, ask};
use crate::net::{Connection, host_and_port, lookup, why};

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
    connect_limit: Option<Duration>,
    limit: Option<Duration>,
    shows_head: bool,
    only_head: bool,
    follows: bool,
    fails: bool,
    is_silent: bool,
    shows_errors: bool,
}

/// `curl [-fgiIkLqsSv] [-X METHOD] [-H HEADER]… [-d TEXT] [-o FILE] [-w FORMAT] [-m SECONDS] [--connect-timeout SECONDS]
/// [--interface ADDRESS] URL`
pub async fn main(args: &[String]) -> Outcome {
    let options = Options::new(args)?;
    let transfer = run(&options);
    let done = match options.limit {
        Some(limit) => transfer.timeout(Timer::after(limit.into()).wait()).await.unwrap_or_else(|_| {
            Err((28, format!("Operation timed out after {} milliseconds", limit.as_millis())))
        }),
        None => transfer.await,
    };
    Ok(done.map_or_else(
        |(code, why)| {
            if !options.is_silent || options.shows_errors {
                eprintln!("curl: ({code}) {why}");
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
                    "S" | "show-error" => options.shows_errors = true,
                    "f" | "fail" => options.fails = true,
                    "i" | "include" => options.shows_head = true,
                    "I" | "head" => options.only_head = true,
                    "L" | "location" => options.follows = true,
                    "X" | "request" => options.method = Some(value()?),
                    "H" | "header" => {
                        let text = value()?;
                        let (name, value) =
                            text.split_once(':').ok_or_else(|| format!("{text}: a header needs a colon"))?;
                        options.headers.push((name.to_owned(), value.trim().to_owned()));
                    }
                    "d" | "data" | "data-raw" => options.body = value()?.into_bytes(),
                    "o" | "output" => options.output = Some(value()?),
                    "w" | "write-out" => options.format = Some(value()?),
                    "m" | "max-time" => options.limit = Some(seconds(&value()?)?),
                    "connect-timeout" => options.connect_limit = Some(seconds(&value()?)?),
                    "interface" => {
                        options.source = Some(value()?.parse().map_err(|_| "--interface needs an address")?)
                    }
                    "url" => options.url = value()?,
                    other => return Err(format!("option {other}: is not available")),
                }
            }
        }
        if options.url.is_empty() { Err("no URL specified".to_owned()) } else { Ok(options) }
    }

    /// Builds the request for an authority and request target.
    fn asked(&self, authority: &str, target: &str) -> Asked {
        let has = |name: &str| self.headers.iter().any(|(own, _)| own.eq_ignore_ascii_case(name));
        let own = [("User-Agent", "curl"), ("Accept", "*/*")];
        let own = own
            .into_iter()
            .filter(|(name, _)| !has(name))
            .map(|(name, value)| (name.to_owned(), value.to_owned()));
        let mut headers: Headers = own.chain(self.headers.clone()).collect();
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
            None if self.only_head => "HEAD",
            None if !self.body.is_empty() => "POST",
            None => "GET",
        };
        Asked {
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
        let (authority, target) = parts(&url)?;
        let answer = exchange(options, &authority, &target).await?;
        let location =
            answer.headers.iter().find(|(name, _)| name == "Location").map(|(_, value)| value.clone());
        match location {
            Some(location) if options.follows && (300..400).contains(&answer.status) => {
                url =
                    if location.contains("://") { location } else { format!("http://{authority}{location}") };
            }
            _ => return show(options, &answer),
        }
    }
    Err((47, format!("Maximum ({REDIRECTS_MAX}) redirects followed")))
}

/// Splits a URL into its authority and request target.
fn parts(url: &str) -> Result<(String, String), Failure> {
    let rest = match url.split_once("://") {
        Some(("http", rest)) => rest,
        Some((other, _)) => return Err((1, format!("Protocol \"{other}\" not supported; wget has https"))),
        None => url,
    };
    let end = rest.find(['/', '?']).unwrap_or(rest.len());
    let (authority, target) = rest.split_at(end);
    let slash = if target.starts_with('/') { "" } else { "/" };
    Ok((authority.to_owned(), format!("{slash}{target}")))
}

async fn exchange(options: &Options, authority: &str, target: &str) -> Result<Answer, Failure> {
    let has_port = authority.rsplit(']').next().is_some_and(|rest| rest.contains(':'));
    let address = if has_port { authority.to_owned() } else { format!("{authority}:80") };
    let (host, port) = host_and_port(&address).map_err(|why| (3, why))?;
    let ip = lookup(host).await.map_err(|_| (6, format!("Could not resolve host: {host}")))?;
    let address = SocketAddr::new(ip, port);
    let limit = options.connect_limit.unwrap_or(CONNECT_TIMEOUT);
    let connected =
        Connection::between(options.source, address).timeout(Timer::after(limit.into()).wait()).await;
    let connection = connected.unwrap_or(Err(ErrorCode::Timeout)).map_err(|code| match code {
        ErrorCode::Timeout => (28, format!("Connection timed out after {} milliseconds", limit.as_millis())),
        code => (7, format!("Failed to connect to {host} port {port}: {}", why(code))),
    })?;
    ask(connection, &options.asked(authority, target)).await.map_err(|why| match why.as_str() {
        "EOF" => (52, "Empty reply from server".to_owned()),
        _ => (56, format!("Recv failure: {why}")),
    })
}

fn show(options: &Options, answer: &Answer) -> Result<(), Failure> {
    if options.fails && answer.status >= 400 {
        return Err((22, format!("The requested URL returned error: {}", answer.status)));
    }
    let mut text = Vec::new();
    if options.shows_head || options.only_head {
        let lines = answer.headers.iter().map(|(name, value)| format!("{name}: {value}\r\n"));
        text.extend(format!("HTTP/1.1 {}\r\n{}\r\n", answer.status, lines.collect::<String>()).bytes());
    }
    text.extend_from_slice(&answer.body);
    let failed = |error: std::io::Error| (23, format!("Failure writing output to destination: {error}"));
    match options.output.as_deref().filter(|path| *path != "-") {
        Some(path) => fs::write(path, text).map_err(failed)?,
        None => std::io::stdout().write_all(&text).map_err(failed)?,
    }
    if let Some(format) = &options.format {
        let code = format!("{:03}", answer.status);
        print!(
            "{}",
            format.replace("%{http_code}", &code).replace("%{response_code}", &code).replace("\\n", "\n")
        );
    }
    Ok(())
}
