//! Command-line options, and the files that they name.

use std::fs::File;
use std::io::{self, Read};
use std::net::IpAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use base64ct::{Base64, Encoding as _};

use crate::Failure;

/// Maximum size of an input file, which is buffered in memory. A larger file is an error.
const FILE_BYTES_MAX: u64 = 64 << 20;

#[derive(Default)]
pub struct Options {
    pub urls: Vec<String>,
    /// The file for each URL; `None` for the URL's file name.
    pub outputs: Vec<Option<String>>,
    pub header_file: Option<String>,
    pub method: Option<String>,
    /// An empty value removes a default header.
    pub headers: Vec<(String, String)>,
    pub body: Option<Vec<u8>>,
    pub is_json: bool,
    pub body_as_query: bool,
    pub format: String,
    pub source: Option<IpAddr>,
    /// Addresses to use in place of DNS, by host and port.
    pub resolve: Vec<(String, u16, IpAddr)>,
    pub ipv4_only: bool,
    pub connect_timeout: Option<Duration>,
    pub limit: Option<Duration>,
    pub retries: u32,
    pub retry_delay: Option<Duration>,
    pub retry_limit: Option<Duration>,
    pub retry_refused: bool,
    pub retry_all_errors: bool,
    pub insecure: bool,
    pub ca_file: Option<String>,
    pub certificate: Option<String>,
    pub key: Option<String>,
    pub tls13_only: bool,
    pub include_headers: bool,
    pub head_only: bool,
    pub follow_redirects: bool,
    pub redirects_max: Option<u32>,
    pub fail_on_error: bool,
    pub fail_with_body: bool,
    pub is_silent: bool,
    pub show_errors: bool,
    pub verbose: bool,
    pub version: bool,
}

impl Options {
    pub fn new(mut args: impl Iterator<Item = String>) -> Result<Self, Failure> {
        let mut options = Self::default();
        while let Some(arg) = args.next() {
            let missing = || (2, format!("option {arg}: requires parameter"));
            if arg == "--" {
                options.urls.extend(&mut args);
            } else if arg.starts_with("--") {
                options.set(&arg, &mut || args.next().ok_or_else(missing))?;
            } else if let Some(letters) = arg.strip_prefix('-') {
                let mut letters = letters.chars();
                while let Some(letter) = letters.next() {
                    options.set(&format!("-{letter}"), &mut || match letters.as_str() {
                        "" => args.next().ok_or_else(missing),
                        _ => Ok(letters.by_ref().collect()),
                    })?;
                }
            } else {
                options.urls.push(arg);
            }
        }
        if options.urls.is_empty() && !options.version {
            return Err((2, "no URL specified".to_owned()));
        }
        Ok(options)
    }

    fn set(&mut self, name: &str, value: &mut dyn FnMut() -> Result<String, Failure>) -> Result<(), Failure> {
        match name {
            // These select what is always the case.
            "-q" | "--disable" | "-g" | "--globoff" | "-N" | "--no-buffer" | "--http1.1" | "--tlsv1.2" => {}
            "--no-progress-meter" | "--path-as-is" | "--no-keepalive" => {}
            "--noproxy" => drop(value()?),
            "-s" | "--silent" => self.is_silent = true,
            "-S" | "--show-error" => self.show_errors = true,
            "-v" | "--verbose" => self.verbose = true,
            "-V" | "--version" => self.version = true,
            "-f" | "--fail" => self.fail_on_error = true,
            "--fail-with-body" => self.fail_with_body = true,
            "-i" | "--include" | "--show-headers" => self.include_headers = true,
            "-I" | "--head" => self.head_only = true,
            "-L" | "--location" => self.follow_redirects = true,
            "--max-redirs" => self.redirects_max = Some(parse(name, &value()?)?),
            "-X" | "--request" => self.method = Some(value()?),
            "-H" | "--header" => self.add_headers(value()?)?,
            "-A" | "--user-agent" => self.add_headers(format!("User-Agent: {}", value()?))?,
            "-e" | "--referer" => self.add_headers(format!("Referer: {}", value()?))?,
            "-u" | "--user" => self.add_headers(format!("Authorization: {}", basic(value()?.as_bytes())))?,
            "--oauth2-bearer" => self.add_headers(format!("Authorization: Bearer {}", value()?))?,
            "-d" | "--data" | "--data-raw" | "--data-binary" | "--data-urlencode" | "--json" => {
                self.add_data(name, value()?)?;
            }
            "-G" | "--get" => self.body_as_query = true,
            "-o" | "--output" => self.outputs.push(Some(value()?)),
            "-O" | "--remote-name" => self.outputs.push(None),
            "-D" | "--dump-header" => self.header_file = Some(value()?),
            "-w" | "--write-out" => self.format = String::from_utf8_lossy(&text_or_file(value()?)?).into(),
            "-m" | "--max-time" => self.limit = seconds(name, &value()?)?,
            "--connect-timeout" => self.connect_timeout = seconds(name, &value()?)?,
            "--retry" => self.retries = parse(name, &value()?)?,
            "--retry-delay" => self.retry_delay = seconds(name, &value()?)?,
            "--retry-max-time" => self.retry_limit = seconds(name, &value()?)?,
            "--retry-connrefused" => self.retry_refused = true,
            "--retry-all-errors" => self.retry_all_errors = true,
            "-k" | "--insecure" => self.insecure = true,
            "--cacert" => self.ca_file = Some(value()?),
            "-E" | "--cert" => self.certificate = Some(value()?),
            "--key" => self.key = Some(value()?),
            "--tlsv1.3" => self.tls13_only = true,
            "-4" | "--ipv4" => self.ipv4_only = true,
            "--interface" => self.source = Some(parse(name, &value()?)?),
            "--resolve" => {
                let text = value()?;
                let [host, port, address] = text.splitn(3, ':').collect::<Vec<_>>()[..] else {
                    return Err((49, format!("invalid --resolve '{text}': expected HOST:PORT:ADDRESS")));
                };
                let address = parse(name, address.trim_matches(['[', ']']))?;
                self.resolve.push((host.to_ascii_lowercase(), parse(name, port)?, address));
            }
            "--url" => self.urls.push(value()?),
            _ => return Err((2, format!("option {name}: is not supported by Coracle's curl"))),
        }
        Ok(())
    }

    fn add_headers(&mut self, text: String) -> Result<(), Failure> {
        for line in String::from_utf8_lossy(&text_or_file(text)?).lines().filter(|line| !line.is_empty()) {
            let invalid = || (2, format!("invalid header '{line}': expected NAME: VALUE"));
            let (name, value) = line.split_once(':').ok_or_else(invalid)?;
            self.headers.push((name.to_owned(), value.trim().to_owned()));
        }
        Ok(())
    }

    fn add_data(&mut self, option: &str, text: String) -> Result<(), Failure> {
        let data = match option {
            "--data-binary" | "--json" => text_or_file(text)?,
            "-d" | "--data" if text.starts_with('@') => {
                text_or_file(text)?.into_iter().filter(|byte| !b"\r\n\0".contains(byte)).collect()
            }
            "--data-urlencode" => {
                let (name, content) = match (text.split_once('='), text.find('@')) {
                    (Some((name, content)), _) => (name, content.into()),
                    (None, Some(at)) => (&text[..at], text_or_file(text[at..].to_owned())?),
                    (None, None) => ("", text.as_str().into()),
                };
                let encoded: String = form_urlencoded::byte_serialize(&content).collect();
                if name.is_empty() { encoded.into() } else { format!("{name}={encoded}").into() }
            }
            _ => text.into(),
        };
        self.is_json |= option == "--json";
        let body = self.body.get_or_insert_default();
        body.extend((!body.is_empty() && option != "--json").then_some(b'&'));
        body.extend(data);
        Ok(())
    }
}

/// Returns the `Authorization` header for `USER:PASSWORD`.
pub fn basic(credentials: &[u8]) -> String {
    format!("Basic {}", Base64::encode_string(credentials))
}

/// Resolves a path against the working directory, which WASI lacks.
pub fn absolute(path: &str) -> PathBuf {
    PathBuf::from("/").join(std::env::var("PWD").unwrap_or_default()).join(path)
}

/// Reads a file, or standard input for `-`. Fails with the exit code `code`.
pub fn read_file(path: &str, code: u8) -> Result<Vec<u8>, Failure> {
    let failed = |error: io::Error| (code, format!("failed to read {path}: {error}"));
    let input: Box<dyn Read> = match path {
        "-" | "/dev/stdin" => Box::new(io::stdin()),
        _ => Box::new(File::open(absolute(path)).map_err(failed)?),
    };
    let mut input = input.take(FILE_BYTES_MAX + 1);
    let mut bytes = Vec::new();
    input.read_to_end(&mut bytes).map_err(failed)?;
    if input.limit() == 0 { Err(failed(io::ErrorKind::FileTooLarge.into())) } else { Ok(bytes) }
}

fn text_or_file(text: String) -> Result<Vec<u8>, Failure> {
    match text.strip_prefix('@') {
        Some(path) => read_file(path, 26),
        None => Ok(text.into()),
    }
}

fn parse<T: FromStr>(option: &str, text: &str) -> Result<T, Failure> {
    text.parse().map_err(|_| (2, format!("option {option}: invalid value '{text}'")))
}

/// Parses a duration. Zero selects the default.
fn seconds(option: &str, text: &str) -> Result<Option<Duration>, Failure> {
    let duration = Duration::try_from_secs_f64(parse(option, text)?)
        .map_err(|_| (2, format!("option {option}: expected a number of seconds")))?;
    Ok((!duration.is_zero()).then_some(duration))
}
