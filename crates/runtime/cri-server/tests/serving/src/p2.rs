//! The handler for WASI 0.2.

use std::thread::sleep;
use std::time::Duration;

use wasip2::exports::http::incoming_handler::Guest;
use wasip2::http::types::{
    ErrorCode, Fields, IncomingRequest, OutgoingBody, OutgoingResponse, ResponseOutparam,
};

use crate::{ERROR, HOLD_MS, allocate, describe, parse};

wasip2::http::proxy::export!(Handler);

struct Handler;

impl Guest for Handler {
    fn handle(request: IncomingRequest, out: ResponseOutparam) {
        let path = request.path_with_query().unwrap();
        let text = describe(request.scheme());
        let (action, argument) = parse(&path);
        let number = argument.parse().unwrap_or(0);
        match action {
            "sleep" => {
                println!("start");
                sleep(Duration::from_millis(number));
                println!("end");
            }
            "hold" => {
                let _held = allocate(number);
                sleep(Duration::from_millis(HOLD_MS));
            }
            "leak" => std::mem::forget(allocate(number)),
            "once" if !text.ends_with(" 1\n") => return std::mem::forget(out),
            "error" => return ResponseOutparam::set(out, Err(ErrorCode::InternalError(Some(ERROR.into())))),
            "trap" => std::process::abort(),
            _ => {}
        }
        let response = OutgoingResponse::new(Fields::new());
        let body = response.body().unwrap();
        ResponseOutparam::set(out, Ok(response));
        if action == "unfinished" {
            return std::mem::forget(body);
        }
        let stream = body.write().unwrap();
        if action == "stream" {
            let _ = stream.blocking_write_and_flush(b"first");
            sleep(Duration::from_millis(number));
        }
        let _ = stream.blocking_write_and_flush(if action == "stream" { b"last" } else { text.as_bytes() });
        drop(stream);
        let _ = OutgoingBody::finish(body, None);
    }
}
