//! `either`: a component that can be run in two ways, as a web application whose image also has the
//! command that prepares its data. It says which way was taken. The pod's annotation
//! `runtime.coracle.dev/entry: command` starts the command.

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
        let body = response.body().expect("taken once");
        ResponseOutparam::set(out, Ok(response));
        let stream = body.write().expect("taken once");
        let _ = stream.blocking_write_and_flush(b"served as a handler\n");
        drop(stream);
        let _ = OutgoingBody::finish(body, None);
    }
}
