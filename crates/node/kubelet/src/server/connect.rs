//! `GET /connect/{address}/{port}` with `Upgrade: coracle-stream`: a stream to an address of the pods'
//! network, which the API server has no other way into.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::{Path, Request, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use hyper_util::rt::TokioIo;

use super::Host;
use crate::probes::dial_untrusted;

/// The required `Upgrade` protocol.
const STREAM: HeaderValue = HeaderValue::from_static("coracle-stream");

/// Dials before upgrading, so that a failure can be returned as an HTTP status.
pub(super) async fn serve(
    State(host): State<Arc<Host>>,
    Path((address, port)): Path<(IpAddr, u16)>,
    mut request: Request,
) -> Response {
    if request.headers().get(header::UPGRADE) != Some(&STREAM) {
        return (StatusCode::BAD_REQUEST, "the request must be upgraded to a stream\n").into_response();
    }
    let mut stream = match dial_untrusted(&host.runtime, &address.to_string(), port).await {
        Ok(stream) => stream,
        Err(error) => {
            let text = format!("dial tcp {address}:{port}: {error}\n");
            return (StatusCode::BAD_GATEWAY, text).into_response();
        }
    };
    let upgrade = hyper::upgrade::on(&mut request);
    tokio::spawn(async move {
        let copied = match upgrade.await {
            Ok(client) => tokio::io::copy_bidirectional(&mut TokioIo::new(client), &mut stream).await,
            Err(error) => return tracing::debug!(%error, "failed to upgrade connection"),
        };
        if let Err(error) = copied {
            tracing::debug!(%error, "pod network stream failed");
        }
    });
    let headers = [(header::CONNECTION, HeaderValue::from_static("upgrade")), (header::UPGRADE, STREAM)];
    (StatusCode::SWITCHING_PROTOCOLS, headers).into_response()
}
