//! Non-resource paths: discovery, health, metrics, version and the like.

use axum::body::Body;
use bytes::Bytes;
use coracle_api::Version;
use coracle_api::status::Status;
use coracle_metrics::Exposition;
use http::header::{CACHE_CONTROL, HeaderValue};
use http::request::Parts;
use http::{Method, Response, StatusCode};
use jiff::Timestamp;
use serde_json::{Value, json};

use super::HandlerChain;
use super::dispatch::is_custom_group;
use crate::endpoints::discovery::{self, Catalog};
use crate::endpoints::{negotiate, respond};
use crate::registry::catch_up_definitions;
use crate::request::RequestInfo;
use crate::server::health;
use crate::server::zpages::Page;

/// The path of the JWKS that verifies ServiceAccount tokens.
const JWKS_PATH: &str = "/openid/v1/jwks";

impl HandlerChain {
    /// Handles a non-resource path.
    pub(super) async fn serve_non_resource(
        &self,
        parts: &Parts,
        info: &RequestInfo,
    ) -> Result<Response<Body>, Status> {
        let path = info.path.trim_end_matches('/');
        let read = matches!(info.method, Method::GET | Method::HEAD);
        if health::is_health_path(path) {
            let readiness = &self.readiness;
            let encryption = &self.config.encryption;
            let sources = health::Sources { readiness, encryption, kv: &*self.kv };
            return Ok(health::handle(path, &info.query, &sources).await);
        }
        if path == "/openapi" || path.starts_with("/openapi/") {
            if !read {
                return Ok(method_not_allowed());
            }
            catch_up_definitions(&self.registry).await;
            let extensions = self.aggregation.current();
            // Boxed, since it may query other servers.
            return Box::pin(self.openapi.handle(path, parts, info, &self.registry, &extensions)).await;
        }
        if path == "/api" || path == "/apis" || path.starts_with("/api/") || path.starts_with("/apis/") {
            catch_up_definitions(&self.registry).await;
            return self.serve_discovery(path, parts, info);
        }
        match path {
            "/version" if info.method == Method::GET => Ok(respond::object(
                StatusCode::OK,
                &version(self.config.served_apis.version()),
                negotiate::json_format(&info.query),
            )),
            "/.well-known/openid-configuration" if read => {
                Ok(cacheable_response(&self.openid_configuration(), "application/json"))
            }
            JWKS_PATH if read => {
                Ok(cacheable_response(&self.config.token_verifier.key_set(), "application/jwk-set+json"))
            }
            "/metrics" if read => Box::pin(self.serve_metrics(parts, info)).await,
            "/metrics/slis" if read => {
                let text = Exposition::of(self.readiness.metrics()).encode();
                Ok(respond::with_body(StatusCode::OK, coracle_metrics::CONTENT_TYPE, Bytes::from(text)))
            }
            "/statusz" => {
                let page = Page::status(
                    self.config.served_apis.version(),
                    self.started,
                    Timestamp::now(),
                    &self.paths(),
                );
                page.render(&parts.headers, &info.query)
            }
            "/flagz" => Page::flags(&self.config).render(&parts.headers, &info.query),
            "" if read => {
                let paths = json!({ "paths": self.paths() });
                Ok(respond::object(StatusCode::OK, &paths, negotiate::json_format(&info.query)))
            }
            "/version" => Err(Status::method_unknown()),
            "/metrics" | "/metrics/slis" => Ok(method_not_allowed()),
            _ => Ok(respond::page_not_found()),
        }
    }

    /// Handles `/api`, `/apis` and the group and version documents below them.
    fn serve_discovery(
        &self,
        path: &str,
        parts: &Parts,
        info: &RequestInfo,
    ) -> Result<Response<Body>, Status> {
        let index = self.registry.resources();
        let version = path.strip_prefix("/apis/").and_then(|rest| rest.split_once('/'));
        if version
            .is_some_and(|(group, version)| is_custom_group(&index, group) && !index.serves(group, version))
        {
            return Ok(respond::page_not_found());
        }
        // HEAD is accepted only for group documents and custom group versions.
        let is_routed = match version {
            Some((group, _)) => !is_custom_group(&index, group),
            None => !path.starts_with("/apis"),
        };
        if info.method == Method::GET || (info.method == Method::HEAD && !is_routed) {
            let extensions = self.aggregation.current();
            let catalog = Catalog { index: &index, extensions: &extensions };
            self.discovery.handle(path, parts, info, catalog)
        } else {
            Err(Status::method_unknown())
        }
    }

    /// The OpenID Connect discovery document of the ServiceAccount issuer.
    fn openid_configuration(&self) -> Value {
        let issuer = self.config.token_signer.issuer();
        json!({
            "issuer": issuer,
            "jwks_uri": format!("{}{JWKS_PATH}", issuer.trim_end_matches('/')),
            "response_types_supported": ["id_token"],
            "subject_types_supported": ["public"],
            "id_token_signing_alg_values_supported": self.config.token_verifier.algorithms(),
        })
    }

    /// The served paths, for `GET /`.
    fn paths(&self) -> Vec<String> {
        let index = self.registry.resources();
        let extensions = self.aggregation.current();
        let mut paths = health::paths(&self.config.encryption);
        for (group, versions) in discovery::groups(Catalog { index: &index, extensions: &extensions }) {
            if group.is_empty() {
                paths.extend(versions.iter().map(|v| format!("/api/{v}")));
                continue;
            }
            paths.push(format!("/apis/{group}"));
            paths.extend(versions.iter().map(|v| format!("/apis/{group}/{v}")));
        }
        paths.extend(
            [
                "/.well-known/openid-configuration",
                "/api",
                "/apis",
                "/apis/",
                "/flagz",
                "/metrics",
                "/metrics/slis",
                super::object_metrics::PATH,
                super::scrape_targets::NODES_PATH,
                super::scrape_targets::PODS_PATH,
                "/openapi/v2",
                "/openapi/v3",
                "/openapi/v3/",
                JWKS_PATH,
                "/statusz",
                "/version",
            ]
            .map(str::to_owned),
        );
        paths.sort();
        paths
    }
}

/// A response that relying parties may cache (OpenID Connect Discovery).
fn cacheable_response(document: &Value, media_type: &'static str) -> Response<Body> {
    let mut response = respond::with_body(StatusCode::OK, media_type, Bytes::from(document.to_string()));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("public, max-age=3600"));
    response
}

fn method_not_allowed() -> Response<Body> {
    respond::text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n")
}

/// `GET /version`. Clients parse `major`, `minor` and `gitVersion`; the rest is for people.
///
/// Under emulation, kube-apiserver still reports its binary's version in those fields. Here they name the emulated
/// release, so that Helm charts and version checks behave as on a cluster of that release.
fn version(release: Version) -> Value {
    let arch = coracle_util::host::architecture();
    json!({
        "major": "1",
        "minor": release.minor().to_string(),
        "emulationMajor": "1",
        "emulationMinor": release.minor().to_string(),
        "minCompatibilityMajor": "1",
        "minCompatibilityMinor": release.minor().saturating_sub(1).to_string(),
        "gitVersion": release.git_version(),
        "gitCommit": option_env!("CORACLE_GIT_COMMIT").unwrap_or("unknown"),
        "gitTreeState": "clean",
        "buildDate": option_env!("CORACLE_BUILD_DATE").unwrap_or("unknown"),
        "goVersion": "none",
        "compiler": "rustc",
        "platform": format!("{}/{arch}", std::env::consts::OS),
    })
}
