//! Paths handled by another component of this binary, with its own protocol. Authentication and RBAC are the
//! same as for API requests.

use std::sync::Arc;

use axum::body::Body;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_authorization::node_access::node_of;
use futures::future::BoxFuture;
use http::header::{AUTHORIZATION, HeaderValue};
use http::request::Parts;
use http::{Method, Request, Response};
use http_body_util::BodyExt as _;
use tokio_util::sync::CancellationToken;

use super::{HandlerChain, Router, Routes, audit_received};
use crate::request::{Query, RequestInfo, Verb};
use crate::server::config::Mount;
use crate::server::embedding::{Access, Handler};

/// Marks an in-process request whose authorization a mount has taken over.
#[derive(Clone)]
pub(super) struct Authorized;

#[derive(Clone)]
struct ChainAccess {
    chain: Arc<HandlerChain>,
    user: UserInfo,
}

impl Access for ChainAccess {
    fn user(&self) -> &UserInfo {
        &self.user
    }

    fn runs_image(&self, namespace: Option<&str>, is_match: &dyn Fn(&str) -> bool) -> bool {
        let node = node_of(&self.user.name, &self.user.groups);
        node.zip(self.chain.authorizer.relations())
            .is_some_and(|(node, all)| all.has_image(node, namespace, is_match))
    }

    fn authorize<'a>(
        &'a self,
        verb: Verb,
        (group, plural): (&'a str, &'a str),
        namespace: Option<&'a str>,
        name: Option<&'a str>,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            let (plural, subresource) = match plural.split_once('/') {
                Some((plural, subresource)) => (plural, Some(subresource.to_owned())),
                None => (plural, None),
            };
            let info = RequestInfo {
                method: Method::GET,
                path: String::new(),
                query: Query::default(),
                is_resource: true,
                verb,
                group: group.to_owned(),
                version: "v1".to_owned(),
                namespace: namespace.map(str::to_owned),
                plural: plural.to_owned(),
                subresource,
                name: name.map(str::to_owned),
                rest: Vec::new(),
            };
            self.chain.authorize(&self.user, &info).await
        })
    }

    fn handler(&self) -> Handler {
        Router(Arc::clone(&self.chain), Routes::All).into_fn()
    }

    fn authorized_handler(&self) -> Handler {
        let handler = self.handler();
        Arc::new(move |mut request| {
            request.extensions_mut().insert(Authorized);
            handler(request)
        })
    }

    fn share(&self) -> Arc<dyn Access> {
        Arc::new(self.clone())
    }

    fn shutdown_token(&self) -> CancellationToken {
        self.chain.stopping.clone()
    }
}

/// Authenticates a request and passes it to the mount. There is no deadline, since bodies may be large.
///
/// # Errors
/// 429 if the user has too many requests in flight, or a server error if the credentials cannot be checked.
pub(super) async fn serve(
    chain: &Arc<HandlerChain>,
    mount: &dyn Mount,
    parts: &Parts,
    info: &RequestInfo,
    body: Body,
) -> Result<Response<Body>, Status> {
    let user = match chain.identify(&basic_to_bearer(parts)).await {
        Ok(user) => user,
        Err(status) if status.code >= 500 => return Err(status),
        Err(_) => return Ok(mount.unauthorized()),
    };
    if mount.is_audited(&user, &parts.method) {
        audit_received(parts, info, &user).await;
    }
    let share = match mount.is_long_running(&parts.method, parts.uri.path()) {
        true => chain.reserve_long_running(parts, info, &user)?,
        false => chain.reserve_mount_request(parts, &user)?,
    };
    let running = chain.track_long_running(parts, info);
    let request = Request::from_parts(parts.clone(), body);
    let access = ChainAccess { chain: Arc::clone(chain), user };
    let response = mount.handle(&access, request).await;
    // Errors are small, and anonymous clients, who all have the same share, can provoke them.
    let response = match share.filter(|_| response.status().is_success()) {
        // The response may be a blob that the client is slow to read.
        Some(share) => response.map(|body| {
            Body::new(body.map_frame(move |frame| {
                let _held = &share;
                frame
            }))
        }),
        None => response,
    };
    Ok(chain.until_stopped(response, (running, None, None)))
}

/// Turns a Basic auth password into a bearer token, for tools that support only Basic auth. The user name is
/// ignored.
fn basic_to_bearer(parts: &Parts) -> Parts {
    let mut parts = parts.clone();
    let pair = parts.headers.get(AUTHORIZATION).and_then(|value| {
        let (scheme, pair) = value.to_str().ok()?.trim().split_once(' ')?;
        let pair = STANDARD.decode(pair.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
        String::from_utf8(pair).ok()
    });
    let token = pair.as_deref().and_then(|pair| pair.split_once(':')).map(|(_, token)| token);
    if let Some(value) = token.and_then(|token| HeaderValue::try_from(format!("Bearer {token}")).ok()) {
        parts.headers.insert(AUTHORIZATION, value);
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn treats_basic_auth_password_as_token() {
        let authorization = |given: &str| {
            let request = Request::get("/v2/").header(AUTHORIZATION, given).body(()).unwrap();
            basic_to_bearer(&request.into_parts().0).headers[AUTHORIZATION].to_str().unwrap().to_owned()
        };
        assert_eq!(authorization(&format!("Basic {}", STANDARD.encode("any:abc.def"))), "Bearer abc.def");
        assert_eq!(authorization("Bearer x"), "Bearer x");
        assert_eq!(authorization("Basic ?"), "Basic ?");
    }
}
