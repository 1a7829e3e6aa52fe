//! `grpc-health-checking`: the gRPC health service on a minimal HTTP/2 server. Every request is treated as a
//! `Check` call, so request headers need no HPACK decoding.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use wstd::runtime::spawn;

use crate::CommandResult;
use crate::flags::Flags;
use crate::http::{Reader, Response, serve};
use crate::log::log;
use crate::net::{ANY, Connection, Listener};

/// The HTTP/2 client connection preface.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Maximum frame payload size (the HTTP/2 default).
const FRAME_BYTES_MAX: usize = 16 << 10;
/// Maximum number of open streams per connection.
const STREAMS_MAX: usize = 128;

// Frame types and flags (RFC 9113).
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const PADDED: u8 = 8;

/// `:status: 200` and `content-type: application/grpc`, encoded with HPACK (RFC 7541).
const HEAD: &[u8] = b"\x88\x0f\x10\x10application/grpc";

struct Health {
    service: String,
    is_serving: Cell<bool>,
    /// The time after which the service reports `NOT_SERVING`, regardless of `is_serving`.
    until: Option<Instant>,
}

/// `grpc-health-checking [--port 5000] [--http-port 8080] [--service NAME] [--delay-unhealthy-sec N]`
pub async fn main(args: &[String]) -> CommandResult {
    let flags = Flags::parse(args, &["port", "http-port", "service", "delay-unhealthy-sec"], &[])?;
    let delay_s: i64 = flags.value("delay-unhealthy-sec", -1)?;
    let health = Rc::new(Health {
        service: flags.text("service").unwrap_or_default().to_owned(),
        is_serving: Cell::new(true),
        until: u64::try_from(delay_s).ok().map(|delay_s| Instant::now() + Duration::from_secs(delay_s)),
    });
    let port = flags.value("port", 5000)?;
    let shared = Rc::clone(&health);
    spawn(async move {
        if let Err(reason) = listen(port, shared).await {
            eprintln!("agnhost: {reason}");
            crate::host::exit(1);
        }
    })
    .detach();
    serve(flags.value("http-port", 8080)?, move |request| {
        let response = match request.path().as_str() {
            "/make-serving" => Some(true),
            "/make-not-serving" => Some(false),
            _ => None,
        };
        std::future::ready(match response {
            Some(is_serving) => {
                health.is_serving.set(is_serving);
                Response::ok("")
            }
            None => Response::new(404, "404 page not found\n"),
        })
    })
    .await
}

async fn listen(port: u16, health: Rc<Health>) -> CommandResult {
    let listener = Listener::bind(ANY, port).await?;
    log!("gRPC server starting to listen on {port}");
    loop {
        let connection = listener.accept().await?;
        let health = Rc::clone(&health);
        // Connection errors affect only that client, so they are ignored.
        spawn(async move { drop(serve_connection(&connection, &health).await) }).detach();
    }
}

async fn serve_connection(connection: &Connection, health: &Health) -> io::Result<()> {
    let mut reader = Reader::new(connection);
    if reader.exactly(PREFACE.len()).await? != PREFACE {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "invalid HTTP/2 connection preface"));
    }
    connection.write(&frame(SETTINGS, 0, 0, &[])).await?;
    let mut bodies: BTreeMap<u32, Vec<u8>> = BTreeMap::new();
    while reader.has_more().await? {
        let head = reader.exactly(9).await?;
        let length = usize::from(head[0]) << 16 | usize::from(head[1]) << 8 | usize::from(head[2]);
        let kind = head[3];
        let flags = head[4];
        let stream = u32::from_be_bytes([head[5] & 0x7f, head[6], head[7], head[8]]);
        if length > FRAME_BYTES_MAX || bodies.len() > STREAMS_MAX {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "frame size or stream limit exceeded"));
        }
        let payload = reader.exactly(length).await?;
        match kind {
            SETTINGS if flags & ACK == 0 => connection.write(&frame(SETTINGS, ACK, 0, &[])).await?,
            PING if flags & ACK == 0 => connection.write(&frame(PING, ACK, 0, &payload)).await?,
            GOAWAY => break,
            RESET => drop(bodies.remove(&stream)),
            DATA | HEADERS => {
                let body = bodies.entry(stream).or_default();
                if kind == DATA && length > 0 {
                    body.extend_from_slice(without_padding(&payload, flags));
                    // Replenish the flow control window.
                    connection.write(&frame(WINDOW_UPDATE, 0, 0, &(length as u32).to_be_bytes())).await?;
                }
                if body.len() > FRAME_BYTES_MAX {
                    return Err(io::Error::new(io::ErrorKind::InvalidData, "request body is too large"));
                }
                if flags & END_STREAM != 0 {
                    let body = bodies.remove(&stream).unwrap_or_default();
                    connection.write(&handle_request(stream, &body, health)).await?;
                }
            }
            _ => {}
        }
    }
    connection.finish().await;
    Ok(())
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let [_, length @ ..] = (payload.len() as u32).to_be_bytes();
    [&length, [kind, flags].as_slice(), &stream.to_be_bytes(), payload].concat()
}

fn without_padding(payload: &[u8], flags: u8) -> &[u8] {
    match payload {
        [padding, rest @ ..] if flags & PADDED != 0 => {
            &rest[..rest.len().saturating_sub(usize::from(*padding))]
        }
        all => all,
    }
}

/// Builds the response frames: a `grpc.health.v1.HealthCheckResponse`, or `NOT_FOUND` for an unknown service.
fn handle_request(stream: u32, body: &[u8], health: &Health) -> Vec<u8> {
    const SERVING: u8 = 1;
    const NOT_SERVING: u8 = 2;
    const OK: &[u8] = b"0";
    const NOT_FOUND: &[u8] = b"5";
    // Skip the five-byte gRPC prefix and the tag and length of the only field, the service name.
    let service = body.get(7..).unwrap_or_default();
    let is_known = service == health.service.as_bytes();
    let is_serving = health.is_serving.get() && health.until.is_none_or(|until| Instant::now() < until);
    let mut frames = frame(HEADERS, END_HEADERS, stream, HEAD);
    if is_known {
        let status = if is_serving { SERVING } else { NOT_SERVING };
        frames.extend(frame(DATA, 0, stream, &[0, 0, 0, 0, 2, 0x08, status]));
    }
    let code = if is_known { OK } else { NOT_FOUND };
    let trailer = [b"\x00\x0bgrpc-status\x01".as_slice(), code].concat();
    frames.extend(frame(HEADERS, END_HEADERS | END_STREAM, stream, &trailer));
    frames
}
