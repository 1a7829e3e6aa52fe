//! Tests that credentials and tokens stay with their host. One server plays two hosts: the registry at `127.0.0.1`, and
//! another at `localhost`.

use ::http::Method;

use super::*;
use crate::registry::hosts::Endpoint;
use crate::registry::http::HttpClient;
use crate::registry::{RegistryError, Session};

const PASSWORD: &str = "Basic bWU6c2VjcmV0";

fn other_host(registry: &str) -> String {
    registry.replace("127.0.0.1", "localhost")
}

fn with_header(code: StatusCode, name: &'static str, value: &str) -> TestResponse {
    let mut response = status(code);
    response.headers_mut().insert(name, value.parse().unwrap());
    response
}

/// Both hosts require a token from their own token server. The registry then redirects to the other host, where the
/// repository is `a/app`.
fn front(registry: &str, request: &Request<Incoming>) -> Option<TestResponse> {
    let host = request.headers()["host"].to_str().unwrap();
    let name = if host == registry { "registry" } else { "other" };
    let shown = request.headers().get(AUTHORIZATION).map_or("", |value| value.to_str().unwrap());
    assert!(host == registry || !request.headers().contains_key("x-api-key"));

    let path = request.uri().path();
    if path.starts_with("/token") {
        return Some(Response::new(body(format!(r#"{{"token":"for-{name}"}}"#))));
    }
    if shown != format!("Bearer for-{name}") {
        let scope = if host == registry { "repository:app:pull" } else { "repository:a/app:pull" };
        let challenge = format!(r#"Bearer realm="http://{host}/token/{name}",service="s",scope="{scope}""#);
        return Some(with_header(StatusCode::UNAUTHORIZED, "www-authenticate", &challenge));
    }
    if host == registry {
        let location = format!("http://{}{}", other_host(registry), path.replace("/v2/", "/v2/a/"));
        return Some(with_header(StatusCode::TEMPORARY_REDIRECT, "location", &location));
    }
    match *request.method() {
        Method::POST => Some(with_header(StatusCode::ACCEPTED, "location", "/v2/a/app/upload")),
        Method::PUT => Some(status(StatusCode::CREATED)),
        _ => None,
    }
}

fn session(registry: &str, credentials: Credentials, pushes: bool) -> Session {
    let mut endpoint = Endpoint::of_cluster(&format!("http://{registry}"));
    endpoint.headers.insert("x-api-key", "secret".parse().unwrap());
    let client = HttpClient::new(&endpoint.tls).unwrap();
    Session::new(endpoint, client, credentials, "app", pushes)
}

#[tokio::test]
async fn redirect_target_gets_its_own_anonymous_token() {
    for (pushes, actions) in [(false, "pull"), (true, "pull%2Cpush")] {
        let (host, seen) = serve(front).await;
        let session = session(&host, Credentials::basic("me", "secret"), pushes);
        let digest = crate::Digest::of(MODULE);
        if pushes {
            session.upload(&digest, &Payload::Empty).await.unwrap();
        }
        session.manifest("v1").await.unwrap();
        assert_eq!(session.small_blob(&digest).await.unwrap(), MODULE);

        let seen = seen.lock();
        let token_requests: Vec<&str> =
            seen.iter().map(String::as_str).filter(|line| line.starts_with("/token")).collect();
        let own = format!("/token/registry?service=s&scope=repository%3Aapp%3A{actions} {PASSWORD} -");
        assert_eq!(
            token_requests,
            [own.as_str(), "/token/other?service=s&scope=repository%3Aa%2Fapp%3Apull - -"]
        );
        for line in seen.iter() {
            let foreign_token = if line.starts_with("/v2/a/") { "for-registry" } else { "for-other" };
            assert!(!line.contains(foreign_token), "{line}");
        }
    }
}

#[tokio::test]
async fn redirect_target_cannot_ask_for_the_password() {
    let (host, seen) = serve(|registry, request| {
        Some(if request.headers()["host"] == *registry {
            with_header(
                StatusCode::TEMPORARY_REDIRECT,
                "location",
                &format!("http://{}/", other_host(registry)),
            )
        } else {
            with_header(StatusCode::UNAUTHORIZED, "www-authenticate", "Basic realm=other")
        })
    })
    .await;

    let error = session(&host, Credentials::basic("me", "secret"), false).manifest("v1").await.unwrap_err();
    assert!(
        matches!(&error, RegistryError::Unauthorized { host: denier, .. } if *denier == other_host(&host)),
        "{error}"
    );
    assert!(!seen.lock().iter().any(|line| line.contains(PASSWORD)));
}

#[tokio::test]
async fn identity_token_does_not_follow_a_redirect() {
    let (host, seen) = serve(|registry, request| {
        Some(if request.uri().path() == "/token" {
            with_header(
                StatusCode::TEMPORARY_REDIRECT,
                "location",
                &format!("http://{}/moved", other_host(registry)),
            )
        } else {
            with_header(
                StatusCode::UNAUTHORIZED,
                "www-authenticate",
                &format!(r#"Bearer realm="http://{registry}/token""#),
            )
        })
    })
    .await;

    let credentials = Credentials { identity_token: "secret".to_owned(), ..Credentials::default() };
    let error = session(&host, credentials, false).manifest("v1").await.unwrap_err();
    assert!(error.to_string().contains("identity token"), "{error}");
    assert!(!seen.lock().iter().any(|line| line.starts_with("/moved")));
}

// Threat model: Registry referrals
#[tokio::test]
async fn loopback_registry_cannot_refer_to_another_port() {
    /// Refers to the port that the tag names.
    fn refer(_: &str, request: &Request<Incoming>) -> Option<TestResponse> {
        let (_, tag) = request.uri().path().rsplit_once('/')?;
        let (kind, port) = tag.split_once('-')?;
        let url = format!("http://127.0.0.1:{port}/");
        Some(if kind == "redirect" {
            with_header(StatusCode::TEMPORARY_REDIRECT, "location", &url)
        } else {
            with_header(StatusCode::UNAUTHORIZED, "www-authenticate", &format!(r#"Bearer realm="{url}""#))
        })
    }

    let (registry, _) = serve(refer).await;
    let (other, seen) = serve(|_, _| None).await;
    let (_, port) = other.split_once(':').unwrap();
    for (kind, message) in [("redirect", "insecure redirect"), ("token", "must use HTTPS")] {
        let tag = format!("{kind}-{port}");
        let puller = Puller::from(Store::open(None).unwrap());
        let error = puller.pull(&format!("{registry}/app:{tag}"), &Credentials::default()).await.unwrap_err();
        assert!(error.to_string().contains(message), "{error}");
        assert!(seen.lock().is_empty());

        // An administrator can configure a registry that needs this.
        session(&registry, Credentials::default(), false).manifest(&tag).await.unwrap_err();
        assert!(!std::mem::take(&mut *seen.lock()).is_empty());
    }
}
