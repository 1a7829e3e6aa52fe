//! Serves a pod's web port to the browser through the API proxy, on a different origin from the console.
//!
//! A navigation carries no bearer token, so the URL contains a ticket: a secret that grants access to one
//! port of one pod or Service, as the requesting user and only while that user's credential is valid. On
//! loopback the ticket is a host name, `<ticket>.localhost`, and the page works normally. Elsewhere no such
//! name is available, so the page is served below `/ui/pages/<ticket>/` and sandboxed into an opaque origin.

use axum::body::Body;
use coracle_api::status::Status;
use http::header::{self, HeaderName};
use http::request::Parts;
use http::uri::Authority;
use http::{Method, Request};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::api::{ApiServer, Caller};
use crate::sessions::Grant;
use crate::vault::{self, Purpose, Vault};
use crate::wire::{self, HandlerResult, now_s};

/// The path prefix of sandboxed pages.
const PREFIX: &str = "/ui/pages/";
const TICKET_TTL_S: i64 = 3600;

/// The pod or Service port to open.
#[derive(Deserialize)]
pub(crate) struct PageRequest {
    namespace: String,
    resource: String,
    name: String,
    port: String,
}

#[derive(Serialize, Deserialize)]
struct Ticket {
    grant: Grant,
    /// The path of the `proxy` subresource.
    proxy: String,
}

/// A request for a page.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TicketedRequest<'a> {
    ticket: &'a str,
    /// The path prefix before the page's own path; empty on a dedicated host.
    prefix: &'a str,
}

impl<'a> TicketedRequest<'a> {
    pub(crate) fn parse(parts: &'a Parts) -> Option<Self> {
        let host = wire::authority(parts).split(':').next().unwrap_or_default();
        if let Some(ticket) = host.strip_suffix(".localhost").filter(|label| vault::is_secret(label)) {
            return Some(Self { ticket, prefix: "" });
        }
        let path = parts.uri.path();
        let (ticket, _) = path.strip_prefix(PREFIX)?.split_once('/')?;
        Some(Self { ticket, prefix: &path[..PREFIX.len() + ticket.len()] })
    }
}

/// Issues a ticket if the caller may use the `proxy` subresource. Returns the page's URL and expiry.
pub(crate) async fn issue_ticket(
    api: &dyn ApiServer,
    vault: &Vault,
    caller: &Caller,
    parts: &Parts,
    page: &PageRequest,
) -> Result<Value, Status> {
    let PageRequest { namespace, resource, name, port } = page;
    if !matches!(resource.as_str(), "pods" | "services") {
        return Err(Status::bad_request("resource must be pods or services"));
    }
    let namespace = wire::valid_name(namespace)?;
    let name = wire::valid_name(name)?;
    let port = wire::valid_name(port)?;
    let proxy = format!("/api/v1/namespaces/{namespace}/{resource}/{name}:{port}/proxy");
    api.authorize(&caller.user, Method::GET, &proxy).await?;
    let grant = Grant::for_caller(caller)?;
    let expires = match grant {
        Grant::User { not_after_s, .. } => not_after_s.min(now_s() + TICKET_TTL_S),
        Grant::Token(_) => now_s() + TICKET_TTL_S,
    };
    let ticket = vault.issue(Purpose::Page, &caller.user.name, Ticket { grant, proxy }, expires).await?;
    Ok(json!({"url": url(parts, &ticket), "expires": expires}))
}

fn url(parts: &Parts, ticket: &str) -> String {
    let authority = wire::authority(parts);
    // Only `Origin` shows whether the browser uses TLS, since `coracle ui` may be relaying. With TLS, a new
    // host name would trigger another certificate warning.
    let is_plain = wire::header(parts, "origin") == Some(&format!("http://{authority}"));
    match authority.parse::<Authority>() {
        Ok(own) if is_plain && matches!(own.host(), "127.0.0.1" | "localhost") => {
            format!("http://{ticket}.localhost:{}/", own.port_u16().unwrap_or(80))
        }
        _ => format!("{}://{authority}{PREFIX}{ticket}/", if is_plain { "http" } else { "https" }),
    }
}

/// Proxies a request to the port that its ticket grants.
pub(crate) async fn serve(api: &dyn ApiServer, vault: &Vault, request: Request<Body>) -> HandlerResult {
    let (mut parts, body) = request.into_parts();
    let TicketedRequest { ticket, prefix } =
        TicketedRequest::parse(&parts).ok_or_else(Status::no_such_path)?;
    let expired = || Status::failure(410, "Gone", "this URL has expired; open the port again in the console");
    let Ticket { grant, proxy } = vault.get(Purpose::Page, ticket).await?.ok_or_else(expired)?;
    let user = match grant {
        Grant::User { user, .. } => user,
        Grant::Token(token) => {
            let bare = Request::get(&proxy).header(header::AUTHORIZATION, format!("Bearer {token}")).body(());
            api.authenticate(&bare.map_err(Status::internal)?.into_parts().0)
                .await
                .map_err(|status| if status.code >= 500 { status } else { expired() })?
                .user
        }
    };
    let rest = &parts.uri.path()[prefix.len()..];
    if !rest.starts_with('/') || has_parent_segment(rest) {
        return Err(Status::bad_request("invalid path: must start with '/' and must not contain '..'"));
    }
    let query = parts.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let uri = format!("{proxy}{rest}{query}");
    let prefix = prefix.to_owned();
    let host = wire::authority(&parts).parse().map_err(Status::internal)?;
    parts.uri = uri.parse().map_err(Status::internal)?;
    parts.headers.insert(header::HOST, host);
    // Strip these: the page's script controls them, and the user may be allowed to impersonate.
    let impersonation = parts.headers.keys().filter(|name| name.as_str().starts_with("impersonate-"));
    for name in impersonation.cloned().collect::<Vec<HeaderName>>() {
        parts.headers.remove(name);
    }
    let is_sandboxed = !prefix.is_empty();
    let mut response = api.proxy(user, prefix, Request::from_parts(parts, body)).await;
    wire::set_header(&mut response, header::REFERRER_POLICY, "same-origin");
    if is_sandboxed {
        // From an opaque origin even the page's own server is cross-origin. Anyone with the ticket can read
        // it anyway.
        wire::set_header(&mut response, header::ACCESS_CONTROL_ALLOW_ORIGIN, "*");
    }
    Ok(response)
}

/// Whether a path has a `..` segment, even percent-encoded.
fn has_parent_segment(path: &str) -> bool {
    percent_encoding::percent_decode_str(path).decode_utf8_lossy().split('/').any(|segment| segment == "..")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parts(host: &str, origin: &str, path: &str) -> Parts {
        Request::get(path).header("host", host).header("origin", origin).body(()).unwrap().into_parts().0
    }

    #[test]
    fn page_gets_a_dedicated_host_when_available() {
        for (host, origin, want) in [
            ("127.0.0.1:6443", "http://127.0.0.1:6443", "http://T.localhost:6443/"),
            ("127.0.0.1:6443", "https://127.0.0.1:6443", "https://127.0.0.1:6443/ui/pages/T/"),
            ("127.0.0.9:6443", "http://127.0.0.9:6443", "http://127.0.0.9:6443/ui/pages/T/"),
            ("api.example", "https://api.example", "https://api.example/ui/pages/T/"),
        ] {
            assert_eq!(url(&parts(host, origin, "/"), "T"), want);
        }
    }

    #[test]
    fn all_paths_on_a_page_host_route_to_the_page() {
        let ticket = &vault::new_secret("ann");
        let own = parts(&format!("{ticket}.localhost:1"), "", "/ui/pages/x/");
        assert_eq!(TicketedRequest::parse(&own), Some(TicketedRequest { ticket, prefix: "" }));
        let sandboxed = parts("a", "", "/ui/pages/x/y");
        assert_eq!(
            TicketedRequest::parse(&sandboxed),
            Some(TicketedRequest { ticket: "x", prefix: "/ui/pages/x" })
        );
        assert_eq!(TicketedRequest::parse(&parts("api.localhost", "", "/api")), None);
        assert!(
            has_parent_segment("/a/../b")
                && has_parent_segment("/%2e%2E%2fb")
                && !has_parent_segment("/a..b/...")
        );
    }
}
