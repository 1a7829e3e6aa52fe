//! Tests the client against a fake registry with injected faults.

mod namespaces;
mod redirects;

use std::collections::HashMap;
use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use ::http::header::{AUTHORIZATION, CONTENT_RANGE, LOCATION, RANGE, WWW_AUTHENTICATE};
use ::http::{Request, Response, StatusCode};
use bytes::Bytes;
use futures::{StreamExt, stream};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::net::TcpListener;

use crate::push::OciImage;
use crate::registry::http::Payload;
use crate::{Credentials, PullError, Puller, Store};

const MODULE: &[u8] = b"\0asm\x01\0\0\0\0\x09\x01xsection";

type Body = BoxBody<Bytes, std::io::Error>;
type TestResponse = Response<Body>;
type RequestLog = Arc<Mutex<Vec<String>>>;

fn body(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed()
}

fn status(code: StatusCode) -> TestResponse {
    let mut response = Response::new(body(""));
    *response.status_mut() = code;
    response
}

/// Serves a registry with one image, whose responses `intercept` may override. Returns its address and a log
/// of each request, its credentials and its range. The image is `app:v1`, also under the prefixes `a` and `b`.
async fn serve(intercept: fn(&str, &Request<Incoming>) -> Option<TestResponse>) -> (String, RequestLog) {
    let parts = OciImage::of_module(Bytes::from_static(MODULE));
    let mut files = HashMap::from([("/v2/app/manifests/v1".to_owned(), parts.manifest)]);
    for (digest, payload) in parts.blobs {
        let Payload::Bytes(bytes) = payload else { unreachable!() };
        files.insert(format!("/v2/app/blobs/{digest}"), bytes);
    }
    let files = Arc::new(files);
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let host = format!("127.0.0.1:{}", listener.local_addr().unwrap().port());
    let seen = RequestLog::default();
    let own = host.clone();
    let noted = seen.clone();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let files = files.clone();
            let own = own.clone();
            let noted = noted.clone();
            let service = service_fn(move |request: Request<Incoming>| {
                let header = |name| request.headers().get(name).and_then(|v| v.to_str().ok()).unwrap_or("-");
                let user = header(AUTHORIZATION);
                let range = header(RANGE);
                noted.lock().push(format!("{} {user} {range}", request.uri()));
                let found = files
                    .get(&request.uri().path().replace("/v2/a/", "/v2/").replace("/v2/b/", "/v2/"))
                    .cloned();
                let response = intercept(&own, &request).unwrap_or_else(|| match found {
                    Some(bytes) => Response::new(body(bytes)),
                    None => status(StatusCode::NOT_FOUND),
                });
                async move { Ok::<_, Infallible>(response) }
            });
            let connection = hyper::server::conn::http1::Builder::new();
            tokio::spawn(connection.serve_connection(TokioIo::new(stream), service));
        }
    });
    (host, seen)
}

async fn pull(host: &str, credentials: &Credentials) -> Result<Bytes, Arc<PullError>> {
    let puller = Puller::from(Store::open(None).unwrap());
    let image = puller.pull(&format!("{host}/app:v1"), credentials).await?;
    let module = puller.store().image(&image).unwrap().modules[0].digest;
    Ok(puller.store().module(&module).unwrap())
}

#[tokio::test]
async fn fetches_bearer_token_once_and_reuses_it() {
    let (host, seen) = serve(|host, request| {
        if request.uri().path() == "/token" {
            return Some(Response::new(body(r#"{"access_token":"abc"}"#)));
        }
        let shown = request.headers().get(AUTHORIZATION).is_some_and(|value| value == "Bearer abc");
        (!shown).then(|| {
            let mut response = status(StatusCode::UNAUTHORIZED);
            let challenge = format!("Bearer realm=\"http://{host}/token\",service=\"registry\"");
            response.headers_mut().insert(WWW_AUTHENTICATE, challenge.parse().unwrap());
            response
        })
    })
    .await;
    assert_eq!(pull(&host, &Credentials::basic("me", "secret")).await.unwrap(), MODULE);
    let seen = seen.lock();
    let token_requests: Vec<&String> = seen.iter().filter(|line| line.starts_with("/token")).collect();
    assert_eq!(
        token_requests,
        ["/token?service=registry&scope=repository%3Aapp%3Apull Basic bWU6c2VjcmV0 -"]
    );
}

#[tokio::test]
async fn cross_host_redirect_drops_credentials() {
    let (host, seen) = serve(|host, request| {
        let elsewhere = host.replace("127.0.0.1", "localhost");
        if request.uri().path().contains("/blobs/") && request.headers()["host"] != *elsewhere {
            let mut response = status(StatusCode::TEMPORARY_REDIRECT);
            let location = format!("http://{elsewhere}{}", request.uri());
            response.headers_mut().insert(LOCATION, location.parse().unwrap());
            return Some(response);
        }
        None
    })
    .await;
    let token = Credentials { registry_token: "t".to_owned(), ..Credentials::default() };
    assert_eq!(pull(&host, &token).await.unwrap(), MODULE);
    let seen = seen.lock();
    let of = |user: &str| seen.iter().filter(|line| line.contains("/blobs/") && line.contains(user)).count();
    assert_eq!((of("Bearer t"), of(" - ")), (2, 2), "{seen:?}");
}

#[tokio::test]
async fn resumes_interrupted_blob_download() {
    let (host, seen) = serve(|_, request| {
        if !request.uri().path().ends_with(&crate::Digest::of(MODULE).to_string()) {
            return None;
        }
        let rest = request.headers().get(RANGE).map(|range| range.to_str().unwrap().to_owned());
        let Some(from) = rest.and_then(|range| range.strip_prefix("bytes=")?.strip_suffix('-')?.parse().ok())
        else {
            // Data written just before the connection drops may be lost.
            let breaks = async {
                tokio::time::sleep(Duration::from_millis(100)).await;
                Err(std::io::Error::other("gone"))
            };
            let begins = std::future::ready(Ok(Frame::data(Bytes::from_static(&MODULE[..7]))));
            let frames = stream::once(begins).chain(stream::once(breaks));
            return Some(Response::new(BodyExt::boxed(StreamBody::new(frames))));
        };
        let mut response = Response::new(body(&MODULE[from..]));
        *response.status_mut() = StatusCode::PARTIAL_CONTENT;
        let range = format!("bytes {from}-{}/{}", MODULE.len() - 1, MODULE.len());
        response.headers_mut().insert(CONTENT_RANGE, range.parse().unwrap());
        Some(response)
    })
    .await;
    assert_eq!(pull(&host, &Credentials::default()).await.unwrap(), MODULE);
    assert!(seen.lock().iter().any(|line| line.ends_with("bytes=7-")), "{:?}", seen.lock());
}

#[tokio::test]
async fn rejects_oversized_or_mismatched_content() {
    let (host, _) = serve(|_, request| {
        let endless = stream::repeat_with(|| Ok(Frame::data(Bytes::from_static(&[b' '; 4096]))));
        let is_manifest = request.uri().path().contains("/manifests/");
        is_manifest.then(|| Response::new(BodyExt::boxed(StreamBody::new(endless))))
    })
    .await;
    let endless = pull(&host, &Credentials::default()).await.unwrap_err();
    assert!(endless.to_string().contains("longer than"), "{endless}");
    let (host, _) = serve(|_, request| {
        let is_blob = request.uri().path().contains("/blobs/");
        is_blob.then(|| Response::new(body(vec![0; 4096])))
    })
    .await;
    let longer = pull(&host, &Credentials::default()).await.unwrap_err();
    assert!(matches!(*longer, PullError::TooLarge { .. } | PullError::Corrupt { .. }), "{longer}");
    let (host, _) = serve(|_, _| Some(Response::new(body("<html>")))).await;
    let html = pull(&host, &Credentials::default()).await.unwrap_err();
    assert!(matches!(*html, PullError::Manifest(_)), "{html}");
    let error = pull("127.0.0.1:1", &Credentials::default()).await.unwrap_err();
    assert!(error.to_string().starts_with("failed to reach 127.0.0.1:1"), "{error}");
}

#[tokio::test]
async fn rejects_plain_http_token_server_on_another_host() {
    let (host, seen) = serve(|host, _| {
        let mut response = status(StatusCode::UNAUTHORIZED);
        let challenge = format!("Bearer realm=\"http://{}/token\"", host.replace("127.0.0.1", "0.0.0.0"));
        response.headers_mut().insert(WWW_AUTHENTICATE, challenge.parse().unwrap());
        Some(response)
    })
    .await;
    pull(&host, &Credentials::default()).await.unwrap_err();
    assert!(!seen.lock().iter().any(|line| line.starts_with("/token")));
}
