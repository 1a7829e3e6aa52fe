//! `netexec`: the HTTP and UDP server used by most networking tests.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use serde_json::{Value, json};
use wstd::future::FutureExt as _;
use wstd::runtime::spawn;
use wstd::task::sleep;
use wstd::time::Timer;

use crate::flags::{Flags, duration};
use crate::host::{exit, hostname, stopped};
use crate::http::{CLIENT_TIMEOUT, Request, Response, get, header, serve_with};
use crate::log::log;
use crate::net::{ANY, DatagramSocket, describe_error, lookup, serve_datagrams};
use crate::{CommandResult, shell, tls};

/// Time allowed for sending the `/exit` response before the process exits.
const EXIT_RESPONSE_DELAY: Duration = Duration::from_millis(100);
/// Polling interval while draining in-flight requests.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum value of the `tries` parameter of `/dial`.
const TRIES_MAX: u32 = 10_000;

struct Server {
    port: u16,
    /// The `--http-override` target, which replaces the target of every request.
    override_target: Option<String>,
    /// Whether the UDP server is running.
    is_ready: Cell<bool>,
    /// Whether a stop request has been received.
    is_stopping: Cell<bool>,
    /// Number of in-flight requests.
    in_flight: Cell<usize>,
}

pub async fn main(args: &[String]) -> CommandResult {
    let valued = [
        "http-port",
        "udp-port",
        "sctp-port",
        "delay-shutdown",
        "http-override",
        "udp-listen-addresses",
        "tls-cert-file",
        "tls-private-key-file",
    ];
    let flags = Flags::parse(args, &valued, &[])?;
    if flags.value("sctp-port", -1)? != -1 {
        return Err("--sctp-port: SCTP is not supported by WASI".to_owned());
    }
    let delay = Duration::from_secs(flags.value("delay-shutdown", 0)?);
    let server = Rc::new(Server {
        port: flags.value("http-port", 8080)?,
        override_target: flags.text("http-override").map(str::to_owned),
        is_ready: Cell::new(false),
        is_stopping: Cell::new(false),
        in_flight: Cell::new(0),
    });
    spawn(stop(Rc::clone(&server), delay)).detach();
    let udp_port: i32 = flags.value("udp-port", 8081)?;
    if udp_port != -1 {
        let port = u16::try_from(udp_port).map_err(|_| format!("--udp-port: invalid port {udp_port}"))?;
        for address in udp_addresses(flags.text("udp-listen-addresses"))? {
            spawn(udp(Rc::clone(&server), address, port)).detach();
        }
    }
    let tls = flags.text("tls-cert-file").map(|certificates| {
        tls::config(certificates, flags.text("tls-private-key-file").unwrap_or(certificates))
    });
    log!("Started HTTP server on port {}", server.port);
    serve_with(server.port, tls.transpose()?, move |request| handle_request(Rc::clone(&server), request))
        .await
}

fn udp_addresses(list: Option<&str>) -> Result<Vec<IpAddr>, String> {
    let Some(list) = list else { return Ok(vec![ANY]) };
    let parsed =
        |text: &str| text.parse().map_err(|_| format!("--udp-listen-addresses: invalid address {text}"));
    let mut addresses = list.split(',').map(parsed).collect::<Result<Vec<IpAddr>, _>>()?;
    addresses.sort_unstable();
    addresses.dedup();
    Ok(addresses)
}

/// Waits for a stop request, then exits after `delay`.
async fn stop(server: Rc<Server>, delay: Duration) {
    stopped().await;
    server.is_stopping.set(true);
    if !delay.is_zero() {
        log!("Sleeping {} seconds before terminating...", delay.as_secs());
        sleep(delay.into()).await;
    }
    exit(0)
}

async fn udp(server: Rc<Server>, address: IpAddr, port: u16) {
    let ready = || {
        log!("Started UDP server on port {address} {port}");
        server.is_ready.set(true);
    };
    let outcome = serve_datagrams(address, port, ready, |data, from| handle_datagram(port, data, from)).await;
    eprintln!("agnhost: netexec: {}", outcome.err().unwrap_or_default());
    exit(1)
}

fn handle_datagram(port: u16, data: &[u8], from: SocketAddr) -> Option<Vec<u8>> {
    let text = String::from_utf8_lossy(data);
    let text = text.trim();
    let (command, rest) = text.split_once(' ').unwrap_or((text, ""));
    log!("UDP request from {from}: {text}");
    let reply = match command.to_ascii_lowercase().as_str() {
        "hostname" => hostname(),
        // Upstream agnhost replies in lower case.
        "echo" if text.contains(' ') => rest.to_lowercase(),
        "clientip" => from.to_string(),
        "serverport" => port.to_string(),
        "envvar" => std::env::var(rest).unwrap_or_default(),
        _ => return None,
    };
    Some(reply.into_bytes())
}

async fn handle_request(server: Rc<Server>, mut request: Request) -> Response {
    log!("{} {}", request.method, request.target);
    if let Some(target) = &server.override_target {
        (request.method, request.target) = ("GET".to_owned(), format!("/{}", target.trim_start_matches('/')));
    }
    server.in_flight.set(server.in_flight.get() + 1);
    let response = route(&server, &request).await;
    server.in_flight.set(server.in_flight.get() - 1);
    response
}

async fn route(server: &Rc<Server>, request: &Request) -> Response {
    match request.path().as_str() {
        "/clientip" => Response::ok(request.peer.map(|peer| peer.to_string()).unwrap_or_default()),
        "/dial" => dial(request).await,
        "/echo" => echo(request),
        "/envvar" => variable(&request.value("var")),
        "/exit" => handle_exit(server, request).await,
        "/header" => headers(request),
        "/healthz" if server.is_ready.get() => Response::ok(""),
        "/healthz" => Response::new(412, ""),
        "/hostname" | "/hostName" => Response::ok(hostname()),
        "/readyz" if server.is_stopping.get() => Response::new(503, "shutting down"),
        "/readyz" if server.is_ready.get() => Response::ok("ok"),
        "/readyz" => Response::new(412, ""),
        "/redirect" => redirect(request),
        "/serverport" => Response::ok(server.port.to_string()),
        "/shell" => shell::run(request).await,
        "/shutdown" => exit(0),
        "/upload" => shell::upload(request),
        _ => Response::ok(format!("NOW: {}", humantime::format_rfc3339_nanos(std::time::SystemTime::now()))),
    }
}

fn echo(request: &Request) -> Response {
    let text = request.value("msg");
    let code = request.value("code");
    match status(&code, 200) {
        Ok(status) => Response::new(status, text),
        Err(reason) => Response::ok(reason),
    }
}

/// Parses the `code` parameter as an HTTP status.
fn status(text: &str, default: u16) -> Result<u16, String> {
    if text.is_empty() {
        return Ok(default);
    }
    let status = text.parse().ok().filter(|status| (200..1000).contains(status));
    status.ok_or_else(|| format!("argument 'code' must be an integer or empty, got {text:?}\n"))
}

fn variable(name: &str) -> Response {
    match std::env::var(name) {
        _ if name.is_empty() => Response::new(400, "the parameter 'var' is missing\n"),
        Ok(value) => Response::ok(value),
        Err(_) => Response::new(500, format!("environment variable {name:?} is not set\n")),
    }
}

fn headers(request: &Request) -> Response {
    let key = request.value("key");
    if !key.is_empty() {
        return Response::ok(header(&request.headers, &key).unwrap_or_default());
    }
    let mut all: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    // Go omits `Host` from the header map.
    for (name, value) in request.headers.iter().filter(|(name, _)| name != "Host") {
        all.entry(name).or_default().push(value);
    }
    Response::ok(json!(all).to_string())
}

fn redirect(request: &Request) -> Response {
    match status(&request.value("code"), 302) {
        Ok(status) => Response::redirect(status, &request.value("location")),
        Err(reason) => Response::ok(reason),
    }
}

/// `/exit?code=0&wait=0s&timeout=0s`: waits for `wait`, drains in-flight requests for up to `timeout`, and
/// exits.
async fn handle_exit(server: &Rc<Server>, request: &Request) -> Response {
    let time = |name: &str| match request.value(name) {
        text if text.is_empty() => Ok(Duration::ZERO),
        text => duration(&text).map_err(|_| {
            format!("argument '{name}' must be a valid golang duration or empty, got {text:?}\n")
        }),
    };
    let code = match request.value("code") {
        text if text.is_empty() => Ok(0),
        text => text
            .parse()
            .map_err(|_| format!("argument 'code' must be an integer [0-127] or empty, got {text:?}\n")),
    };
    let (wait, timeout, code) = match (time("wait"), time("timeout"), code) {
        (Ok(wait), Ok(timeout), Ok(code)) => (wait, timeout, code),
        (Err(reason), ..) | (_, Err(reason), _) | (.., Err(reason)) => return Response::ok(reason),
    };
    log!(
        "Will begin shutdown in {wait:?}, allowing {timeout:?} for connections to close, then will exit with {code}"
    );
    sleep(wait.into()).await;
    if timeout.is_zero() {
        exit(code);
    }
    let server = Rc::clone(server);
    let drained = async move {
        sleep(EXIT_RESPONSE_DELAY.into()).await;
        while server.in_flight.get() > 0 {
            sleep(DRAIN_POLL_INTERVAL.into()).await;
        }
    };
    spawn(async move {
        let _ = drained.timeout(Timer::after(timeout.into()).wait()).await;
        exit(code)
    })
    .detach();
    Response::ok("").with("Connection", "close")
}

/// `/dial?host=…&port=…&request=…&protocol=http&tries=1`: sends requests to another server and returns its
/// responses.
async fn dial(request: &Request) -> Response {
    let invalid = |reason: String| Response::new(400, reason + "\n");
    let host = request.value("host");
    let port = request.value("port");
    let message = request.value("request");
    let tries = match request.value("tries") {
        text if text.is_empty() => Some(1),
        text => text.parse().ok().filter(|tries| *tries <= TRIES_MAX),
    };
    let Some(tries) = tries else { return invalid("tries parameter is invalid.".to_owned()) };
    if message.is_empty() {
        return invalid("request parameter not specified.".to_owned());
    }
    let protocol = request.value("protocol").to_lowercase();
    if !["", "http", "udp"].contains(&protocol.as_str()) {
        return invalid(format!("unsupported protocol. {protocol}"));
    }
    let address = match (lookup(&host).await, port.parse()) {
        (Ok(ip), Ok(port)) => SocketAddr::new(ip, port),
        (Err(code), _) => {
            return invalid(format!(
                "host and/or port param are invalid. lookup {host}: {}",
                describe_error(code)
            ));
        }
        (_, Err(_)) => return invalid(format!("host and/or port param are invalid. port {port:?}")),
    };
    let mut responses = Vec::new();
    let mut errors = Vec::new();
    for _ in 0..tries {
        let result = match protocol.as_str() {
            "udp" => dial_udp(address, &message).await,
            _ => get(address, &format!("/{message}")).await.map(|(_, body)| body),
        };
        match result {
            Ok(text) => responses.push(text),
            Err(reason) => errors.push(reason),
        }
    }
    let lists =
        [("responses", responses), ("errors", errors)].into_iter().filter(|(_, list)| !list.is_empty());
    let lists: serde_json::Map<String, Value> =
        lists.map(|(name, list)| (name.to_owned(), json!(list))).collect();
    Response::ok(Value::Object(lists).to_string())
}

async fn dial_udp(address: SocketAddr, text: &str) -> Result<String, String> {
    let any = if address.is_ipv4() { ANY } else { IpAddr::V6(std::net::Ipv6Addr::UNSPECIFIED) };
    let exchange = async {
        let socket = DatagramSocket::bind(SocketAddr::new(any, 0), Some(address)).await?;
        socket.send(text.as_bytes(), None).await?;
        socket.receive().await
    };
    match exchange.timeout(Timer::after(CLIENT_TIMEOUT.into()).wait()).await {
        Ok(Ok((data, _))) => Ok(String::from_utf8_lossy(&data).into_owned()),
        Ok(Err(code)) => Err(format!("udp {address}: {}", describe_error(code))),
        Err(_) => Err(format!("reading from udp connection failed. err:'{address}: i/o timeout'")),
    }
}
