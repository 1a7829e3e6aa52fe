//! Single-purpose servers: `serve-hostname`, `porter`, `nettest`, `fake-gitserver` and `port-forward-tester`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rustls::ServerConfig;
use serde_json::{Value, json};
use wstd::runtime::spawn;
use wstd::task::sleep;

use crate::flags::Flags;
use crate::host::{exit, forever, hostname, stopped};
use crate::http::{Request, Response, serve, serve_with};
use crate::log::log;
use crate::net::{ANY, Connection, Listener, describe_error, lookup, serve_datagrams};
use crate::{CommandResult, tls};

/// How long `port-forward-tester` waits before exiting, so that the client receives EOF.
const LINGER: Duration = Duration::from_millis(500);

/// Runs a server and exits the process if it fails.
async fn or_exit(server: impl Future<Output = CommandResult>) {
    if let Err(reason) = server.await {
        eprintln!("agnhost: {reason}");
        exit(1);
    }
}

/// `serve-hostname [--port 9376] [--http=false] [--tcp] [--udp] [--close]`
pub async fn serve_hostname(args: &[String]) -> CommandResult {
    let flags = Flags::parse(args, &["port"], &["http", "tcp", "udp", "close"])?;
    let tcp = flags.value("tcp", false)?;
    let udp = flags.value("udp", false)?;
    let http = flags.value("http", true)?;
    let closes = flags.value("close", false)?;
    let port = flags.value("port", 9376)?;
    if http && (tcp || udp) {
        return Err("Can't serve TCP/UDP mode and HTTP mode at the same time".to_owned());
    }
    if tcp {
        spawn(or_exit(tcp_hostname(port))).detach();
    }
    if udp {
        let handler = |_: &[u8], from: SocketAddr| {
            log!("UDP request from {from}");
            Some(hostname().into_bytes())
        };
        spawn(or_exit(serve_datagrams(ANY, port, || {}, handler))).detach();
    }
    if http {
        let handler = move |request: Request| async move {
            log!("HTTP request from {}", request.peer.map(|peer| peer.to_string()).unwrap_or_default());
            let response = Response::ok(hostname());
            if closes { response.with("Connection", "close") } else { response }
        };
        spawn(or_exit(serve(port, handler))).detach();
    }
    log!("Serving on port {port}.");
    stopped().await;
    log!("Shutting down after receiving a stop request.");
    Ok(0)
}

async fn tcp_hostname(port: u16) -> CommandResult {
    let listener = Listener::bind(ANY, port).await?;
    loop {
        let connection = listener.accept().await?;
        log!("TCP request from {}", connection.peer().map(|peer| peer.to_string()).unwrap_or_default());
        spawn(async move {
            if connection.write(hostname().as_bytes()).await.is_ok() {
                connection.finish().await;
            }
        })
        .detach();
    }
}

/// `porter [--json-response]`: serves the value of each `SERVE_[TCP_|TLS_|UDP_]PORT_<port>` variable on that
/// port.
pub async fn porter(args: &[String]) -> CommandResult {
    let is_json = Flags::parse(args, &[], &["json-response"])?.value("json-response", false)?;
    for (name, value) in std::env::vars() {
        let Some((protocol, port)) = name.strip_prefix("SERVE_").and_then(|rest| rest.split_once("PORT_"))
        else {
            continue;
        };
        let Ok(port) = port.parse() else { return Err(format!("{name}: invalid port {port}")) };
        let tls = match protocol {
            "" | "TCP_" => None,
            "TLS_" => Some(porter_tls()?),
            "UDP_" => {
                let handler = move |_: &[u8], _| Some(value.clone().into_bytes());
                spawn(or_exit(serve_datagrams(ANY, port, || {}, handler))).detach();
                continue;
            }
            _ => {
                log!("{name}: skipping port {port}: WASI supports only TCP and UDP");
                continue;
            }
        };
        let handler = move |request: Request| {
            std::future::ready(if is_json {
                let body = json!({ "Method": request.method, "Body": value });
                Response::ok(body.to_string()).with("Content-Type", "application/json")
            } else {
                Response::ok(value.clone())
            })
        };
        spawn(or_exit(serve_with(port, tls, handler))).detach();
    }
    forever().await
}

/// Loads `CERT_FILE` and `KEY_FILE`, defaulting to the image's self-signed certificate.
fn porter_tls() -> Result<Arc<ServerConfig>, String> {
    let file = |variable: &str, default: &str| std::env::var(variable).unwrap_or_else(|_| default.to_owned());
    tls::config(&file("CERT_FILE", "/localhost.crt"), &file("KEY_FILE", "/localhost.key"))
}

/// `nettest [--port 8080]`: counts posts to `/write` by source and reports the counts at `/read`. Peer
/// discovery is not implemented.
pub async fn nettest(args: &[String]) -> CommandResult {
    let received = RefCell::new(BTreeMap::<String, u64>::new());
    let handler = move |request: Request| {
        let mut received = received.borrow_mut();
        let post: Value = serde_json::from_slice(&request.body).unwrap_or_default();
        std::future::ready(match (request.path().as_str(), post["Source"].as_str()) {
            ("/read", _) => Response::ok(json!({"Hostname": hostname(), "Received": *received}).to_string()),
            ("/write", Some(source)) => {
                *received.entry(source.to_owned()).or_default() += 1;
                Response::ok(json!({"Hostname": hostname()}).to_string())
            }
            ("/write", None) => Response::new(400, "invalid request body: missing Source\n"),
            _ => Response::new(404, "404 page not found\n"),
        })
    };
    serve(Flags::parse(args, &["port"], &[])?.value("port", 8080)?, handler).await
}

/// `fake-gitserver`: serves a fixed response on port 8000.
pub async fn fake_gitserver() -> CommandResult {
    serve(8000, |_| std::future::ready(Response::ok("I am a fake git server"))).await
}

fn number(name: &str) -> Result<usize, String> {
    let text = std::env::var(name).unwrap_or_default();
    text.parse().map_err(|_| format!("Error parsing {name} {text:?}: invalid syntax"))
}

/// `port-forward-tester`: serves one connection, configured by environment variables.
pub async fn port_forward_tester() -> CommandResult {
    let host = std::env::var("BIND_ADDRESS").ok().filter(|host| !host.is_empty());
    let host = host.unwrap_or_else(|| "localhost".to_owned());
    let port = u16::try_from(number("BIND_PORT")?).map_err(|_| "BIND_PORT: port is out of range")?;
    let address =
        lookup(&host).await.map_err(|code| format!("Error resolving: {host}: {}", describe_error(code)))?;
    let connection = Listener::bind(address, port).await?.accept().await?;
    println!("Accepted client connection");
    let expected = std::env::var("EXPECTED_CLIENT_DATA").unwrap_or_default().into_bytes();
    if !expected.is_empty() {
        let mut data = Vec::new();
        while data.len() < expected.len() && connection.read(&mut data).await.unwrap_or(false) {}
        if data.len() < expected.len() {
            println!(
                "Expected to read {} bytes from client, but got {} instead.",
                expected.len(),
                data.len()
            );
            return Ok(2);
        }
        if !data.starts_with(&expected) {
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
            println!("Expect to read {:?}, but got {:?}.", text(&expected), text(&data));
            return Ok(3);
        }
        println!("Received expected client data");
    }
    send_chunks(&connection).await
}

async fn send_chunks(connection: &Connection) -> CommandResult {
    let count = number("CHUNKS")?;
    let size = number("CHUNK_SIZE")?;
    let pause_ms = number("CHUNK_INTERVAL")?;
    let chunk = vec![b'x'; size];
    for index in 0..count {
        if let Err(error) = connection.write(&chunk).await {
            println!("Expected to write {size} bytes to client: {error}");
            return Ok(4);
        }
        if index + 1 < count {
            sleep(Duration::from_millis(pause_ms as u64).into()).await;
        }
    }
    println!("Shutting down connection");
    connection.finish().await;
    sleep(LINGER.into()).await;
    println!("Done");
    Ok(0)
}
