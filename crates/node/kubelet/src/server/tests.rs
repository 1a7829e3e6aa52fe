//! Authorization tests of the node API.

use super::*;
use axum::body::Body;
use coracle_test_support::fake_api::FakeApi;
use hyper_util::service::TowerToHyperService;

async fn status_for(peer: Peer) -> StatusCode {
    let reviewer = Arc::new(Reviewer::new(FakeApi::default().client("kubelet"), "n1".to_owned()));
    let router: Router = Router::new()
        .route("/healthz", get(|| async { "ok" }))
        .layer(middleware::from_fn_with_state(reviewer, authorize))
        .layer(Extension(peer));
    let service = TowerToHyperService::new(router);
    let request = axum::http::Request::get("/healthz").body(Body::empty()).unwrap();
    hyper::service::Service::call(&service, request).await.unwrap().status()
}

fn known(name: &str, group: &str) -> Peer {
    Peer::Authenticated { name: name.into(), groups: vec![group.into()] }
}

#[tokio::test]
async fn allows_only_api_server_and_administrators() {
    assert_eq!(status_for(Peer::Anonymous).await, StatusCode::UNAUTHORIZED);
    assert_eq!(status_for(known("system:node:n1", "system:nodes")).await, StatusCode::FORBIDDEN);
    assert_eq!(status_for(known("system:apiserver", MASTERS)).await, StatusCode::OK);
    assert_eq!(status_for(known(API_SERVERS[0], "any")).await, StatusCode::OK);
}
