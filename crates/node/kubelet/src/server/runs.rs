//! Passes calls of `coracle.runs.v1.Runs` on to the runtime, without reading their messages.

use std::future::poll_fn;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::Response;
use coracle_cri::Channel;
use tonic::Status;
use tonic::codegen::Service as _;

/// The paths of the service's methods.
pub(super) const PATH: &str = "/coracle.runs.v1.Runs/{method}";

/// Streams the request to the runtime, and its response and trailers back.
pub(super) async fn forward(State(mut channel): State<Channel>, mut request: Request) -> Response {
    // A runtime in this process has a router too, which must not see this one's match.
    request.extensions_mut().clear();

    let call = async move {
        poll_fn(|context| channel.poll_ready(context)).await?;
        channel.call(request.map(tonic::body::Body::new)).await
    };
    match call.await {
        Ok(response) => response.map(Body::new),
        Err(error) => {
            Status::unavailable(format!("failed to call the container runtime: {error}")).into_http()
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::routing::post;
    use http::HeaderMap;
    use http_body_util::BodyExt as _;
    use tonic::codegen::Service;
    use tonic::service::Routes;

    use super::{Body, Channel, PATH, Request, Response, forward};

    async fn echo(request: Request) -> Response {
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", 5.into());
        let trailers = std::future::ready(Some(Ok::<_, axum::Error>(trailers)));
        Response::new(Body::new(request.into_body().with_trailers(trailers)))
    }

    #[tokio::test]
    async fn call_reaches_the_runtime_and_keeps_its_trailers() {
        let runtime: Router = Router::new().route("/coracle.runs.v1.Runs/Start", post(echo));
        let channel = Channel::Direct(Routes::from(runtime));
        let mut kubelet: Router = Router::new().route(PATH, post(forward)).with_state(channel);

        let request = http::Request::post("/coracle.runs.v1.Runs/Start").body(Body::from("header")).unwrap();
        let response = Service::call(&mut kubelet, request).await.unwrap();
        let body = response.into_body().collect().await.unwrap();
        assert_eq!(body.trailers().unwrap()["grpc-status"], "5");
        assert_eq!(body.to_bytes(), "header");
    }
}
