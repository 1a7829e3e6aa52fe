//! The handler for WASI 0.3.

use wasip3::clocks::monotonic_clock::wait_for;
use wasip3::exports::http::handler::Guest;
use wasip3::http::client;
use wasip3::http::types::{ErrorCode, Fields, Request, Response, Scheme};
use wasip3::{wit_future, wit_stream};

use crate::{ERROR, HOLD_MS, allocate, describe, parse};

const MILLISECOND: u64 = 1_000_000;

wasip3::http::service::export!(Handler);

struct Handler;

impl Guest for Handler {
    async fn handle(request: Request) -> Result<Response, ErrorCode> {
        let path = request.get_path_with_query().unwrap();
        let mut text = describe(request.get_scheme());
        let (action, argument) = parse(&path);
        let number = argument.parse().unwrap_or(0);
        let is_stream = action == "stream";
        match action {
            "sleep" => {
                println!("start");
                wait_for(number * MILLISECOND).await;
                println!("end");
            }
            "hold" => {
                let _held = allocate(number);
                wait_for(HOLD_MS * MILLISECOND).await;
            }
            "error" => return Err(ErrorCode::InternalError(Some(ERROR.into()))),
            "trap" => std::process::abort(),
            "fetch" | "grpc" => text = format!("{:?}", fetch(argument, action == "grpc").await),
            "echo" => {
                let (body, trailers) = Request::consume_body(request, wit_future::new(|| Ok(())).1);
                return Ok(Response::new(Fields::new(), Some(body), trailers).0);
            }
            _ => {}
        }
        let (mut writer, body) = wit_stream::new();
        let (finish, trailers) = wit_future::new(|| Ok(None));
        wasip3::spawn_local(async move {
            if is_stream {
                writer.write_all(b"first".to_vec()).await;
                wait_for(number * MILLISECOND).await;
                text = "last".to_owned();
            }
            writer.write_all(text.into_bytes()).await;
            drop(writer);
            let _ = finish.write(Ok(None)).await;
        });
        Ok(Response::new(Fields::new(), Some(body), trailers).0)
    }
}

async fn fetch(host: &str, is_grpc: bool) -> Result<u16, ErrorCode> {
    let headers = Fields::new();
    if is_grpc {
        headers.append("content-type", b"application/grpc").unwrap();
    }
    let (request, _) = Request::new(headers, None, wit_future::new(|| Ok(None)).1, None);
    request.set_scheme(Some(&Scheme::Http)).unwrap();
    request.set_authority(Some(host)).unwrap();
    request.set_path_with_query(Some("/")).unwrap();
    let response = client::send(request).await?;
    let status = response.get_status_code();
    Response::consume_body(response, wit_future::new(|| Ok(())).1).0.collect().await;
    Ok(status)
}
