//! `hello`: a `wasi:http/proxy` component that responds with the name of its pod.
//!
//! | Path | Behavior |
//! |---|---|
//! | `/trap` | Traps without affecting other requests |
//! | `/cut` | Sends part of a response, then traps |
//! | `/hoard` | Allocates until it reaches the memory limit |
//! | `/wait` | Responds with `late` after 30 seconds |
//! | `/echo` | Responds with the request body |
//! | Any other | Responds with `Hello from <HOSTNAME>`, the method and the path |

use std::time::Duration;

use wasip2::exports::http::incoming_handler::Guest;
use wasip2::http::types::{
    Fields, IncomingRequest, Method, OutgoingBody, OutgoingResponse, ResponseOutparam,
};
use wasip2::io::streams::StreamError;

wasip2::http::proxy::export!(Hello);

struct Hello;

impl Guest for Hello {
    fn handle(request: IncomingRequest, out: ResponseOutparam) {
        let path = request.path_with_query().unwrap_or_else(|| "/".into());
        let method = method_name(&request.method());
        println!("{method} {path}");
        match path.split('?').next() {
            Some("/trap") => std::process::abort(),
            Some("/cut") => trap_mid_response(out),
            Some("/hoard") => exhaust_memory(),
            Some("/wait") => {
                std::thread::sleep(Duration::from_secs(30));
                respond(out, "late\n");
            }
            Some("/echo") => echo(request, out),
            _ => {
                let pod = std::env::var("HOSTNAME").unwrap_or_else(|_| "an unnamed pod".into());
                respond(out, &format!("Hello from {pod}\n{method} {path}\n"));
            }
        }
    }
}

fn respond(out: ResponseOutparam, text: &str) {
    let headers = Fields::new();
    let _ = headers.set("content-type", &[b"text/plain; charset=utf-8".to_vec()]);
    let _ = headers.set("content-length", &[text.len().to_string().into_bytes()]);
    let response = OutgoingResponse::new(headers);
    let body = response.body().expect("handle is requested only once");
    ResponseOutparam::set(out, Ok(response));
    let stream = body.write().expect("handle is requested only once");
    let _ = stream.blocking_write_and_flush(text.as_bytes());
    drop(stream);
    let _ = OutgoingBody::finish(body, None);
}

/// Sends part of a body without a `Content-Length`, then traps.
fn trap_mid_response(out: ResponseOutparam) {
    let response = OutgoingResponse::new(Fields::new());
    let body = response.body().expect("handle is requested only once");
    ResponseOutparam::set(out, Ok(response));
    let _ = body.write().expect("handle is requested only once").blocking_write_and_flush(b"the first half");
    std::process::abort();
}

fn exhaust_memory() {
    let mut held = Vec::new();
    loop {
        held.push(std::hint::black_box(vec![1_u8; 1 << 20]));
    }
}

/// Streams the request body back in chunks, using constant memory.
fn echo(request: IncomingRequest, out: ResponseOutparam) {
    let incoming = request.consume().expect("handle is requested only once");
    let input = incoming.stream().expect("handle is requested only once");
    let response = OutgoingResponse::new(Fields::new());
    let body = response.body().expect("handle is requested only once");
    ResponseOutparam::set(out, Ok(response));
    let output = body.write().expect("handle is requested only once");
    loop {
        match input.blocking_read(4096) {
            Ok(chunk) if output.blocking_write_and_flush(&chunk).is_ok() => {}
            Err(StreamError::Closed) => break,
            _ => return,
        }
    }
    drop(output);
    let _ = OutgoingBody::finish(body, None);
}

fn method_name(method: &Method) -> String {
    match method {
        Method::Get => "GET".into(),
        Method::Head => "HEAD".into(),
        Method::Post => "POST".into(),
        Method::Put => "PUT".into(),
        Method::Delete => "DELETE".into(),
        Method::Connect => "CONNECT".into(),
        Method::Options => "OPTIONS".into(),
        Method::Trace => "TRACE".into(),
        Method::Patch => "PATCH".into(),
        Method::Other(name) => name.clone(),
    }
}
