//! `either`: a component that exports both an HTTP handler and a command, and reports which one ran. The pod
//! annotation `runtime.coracle.dev/entry: command` selects the command.

use wasip2::exports::{cli, http};
use wasip2::http::types::{Fields, IncomingRequest, OutgoingBody, OutgoingResponse, ResponseOutparam};

wasip2::cli::command::export!(Either);
wasip2::http::proxy::export!(Either);

struct Either;

impl cli::run::Guest for Either {
    fn run() -> Result<(), ()> {
        println!("run as a command");
        Ok(())
    }
}

impl http::incoming_handler::Guest for Either {
    fn handle(_: IncomingRequest, out: ResponseOutparam) {
        let response = OutgoingResponse::new(Fields::new());
        let body = response.body().expect("handle is requested only once");
        ResponseOutparam::set(out, Ok(response));
        let stream = body.write().expect("handle is requested only once");
        let _ = stream.blocking_write_and_flush(b"served as a handler\n");
        drop(stream);
        let _ = OutgoingBody::finish(body, None);
    }
}
