//! Fair shares for the clients of the API: their connections, their streams, and the memory that their request
//! bodies take.

use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_authorization::node_access::node_of;
use coracle_util::fair::Share;
use http::Method;
use http::request::Parts;

use super::HandlerChain;
use super::call::read_body;
use super::responses::Recipient;
use crate::request::{
    BODY_BYTES_MAX, IMPERSONATING_NODE, PROXY, Peer, RequestInfo, Verb, acting_node, tenant_of,
};
use crate::server::flow_control::Seat;

/// Maximum size of an anonymous request's body, in bytes; larger ones get 413. Enough for a certificate request.
/// Bodies up to this size count toward [`BUFFERED_BYTES_MAX`] only if they arrive slowly.
pub(super) const SMALL_BODY_BYTES_MAX: usize = 32 << 10;
/// Maximum total size of the larger bodies in flight, in bytes. A tenant gets up to half, and 429 beyond that.
pub(super) const BUFFERED_BYTES_MAX: usize = 128 << 20;
/// Maximum open watches. A tenant gets up to half, and 429 beyond that.
pub(super) const WATCHES_MAX: usize = 32_768;
/// Maximum open watches of one node. They have no total, which would limit the size of the cluster.
pub(super) const NODE_WATCHES_MAX: usize = 2048;
/// How many watches a log or a proxied request counts as, since it has a second connection with its buffers.
const WATCHES_PER_STREAM: usize = 16;
/// How long a request keeps its seat while its body arrives. After that, it queues again once it is complete.
const SEATED_READ_MAX: Duration = Duration::from_millis(50);
/// Maximum requests in flight to mounts such as the registry, which take no seat but may each hold a file and a
/// manifest. A tenant gets up to half, and 429 beyond that.
pub(super) const MOUNT_REQUESTS_MAX: usize = 128;
/// Maximum requests in flight to mounts from one node. Up to half are the key-value calls of its pods.
pub(super) const NODE_MOUNT_REQUESTS_MAX: usize = 256;
/// When a client that exceeded its share should retry, in seconds.
pub(super) const RETRY_AFTER_S: u32 = 1;

impl HandlerChain {
    /// Authenticates a request, and counts its connection and its response against the user.
    ///
    /// # Errors
    /// 401 for invalid credentials, 403 for a denied impersonation.
    pub(super) async fn identify(&self, parts: &Parts) -> Result<UserInfo, Status> {
        let mut user = self.authenticator.identify(parts, &self.authorizer).await?;
        if let Some(peer) = parts.extensions.get::<Peer>() {
            self.metrics.observe_certificate(peer);
            if user.name == PROXY
                && let Some(node) =
                    peer.certificate.as_deref().and_then(|own| node_of(&own.name, &own.groups))
            {
                user.extra.insert(IMPERSONATING_NODE.to_owned(), vec![node.to_owned()]);
            }
            if let Some(connection) = &peer.connection {
                connection.identify(&user);
            }
        }
        Recipient::identify(parts, &user);
        Ok(user)
    }

    /// Counts a watch or stream. Administrators and components in this process are exempt.
    ///
    /// # Errors
    /// 429 if the tenant's open watches and streams exceed its share.
    pub(super) fn reserve_long_running(
        &self,
        parts: &Parts,
        info: &RequestInfo,
        user: &UserInfo,
    ) -> Result<Option<Share>, Status> {
        if is_exempt(parts, user) {
            return Ok(None);
        }
        let weight = if info.verb == Verb::Watch { 1 } else { WATCHES_PER_STREAM };
        let message = "too many open watches and streams, please try again later";
        let share = match acting_node(user) {
            Some(node) => self.node_streams.try_take(node, weight),
            None => self.long_running.try_take(&tenant_of(user), weight),
        };
        share.map(Some).ok_or_else(|| Status::too_many_requests(message, RETRY_AFTER_S))
    }

    /// Counts a request to a mount. Administrators and components in this process are exempt.
    ///
    /// # Errors
    /// 429 if the tenant's requests in flight exceed its share.
    pub(super) fn reserve_mount_request(
        &self,
        parts: &Parts,
        user: &UserInfo,
    ) -> Result<Option<Share>, Status> {
        if is_exempt(parts, user) {
            return Ok(None);
        }
        let message = "too many requests in flight, please try again later";
        // A tenant whose token holds all of its share can still revoke that token.
        let suffix = if parts.method == Method::DELETE { " deletions" } else { "" };
        let share = match acting_node(user) {
            Some(node) => self.node_mount_requests.try_take(node, 1),
            None => self.mount_requests.try_take(&format!("{}{suffix}", tenant_of(user)), 1),
        };
        share.map(Some).ok_or_else(|| Status::too_many_requests(message, RETRY_AFTER_S))
    }

    /// The largest body that a user may send, in bytes.
    pub(super) fn body_bytes_max(&self, user: &UserInfo) -> usize {
        let is_restricted = user.in_group(UserInfo::UNAUTHENTICATED) && !self.config.always_allow;
        if is_restricted { SMALL_BODY_BYTES_MAX } else { BODY_BYTES_MAX }
    }

    /// Reserves the memory for a request's body. Administrators and components in this process are exempt.
    ///
    /// # Errors
    /// 429 if the tenant's bodies in flight exceed its share.
    pub(super) fn reserve_body(
        &self,
        parts: &Parts,
        user: &UserInfo,
        body: &Body,
    ) -> Result<Option<Share>, Status> {
        let declared = body.size_hint().upper().and_then(|bytes| usize::try_from(bytes).ok());
        let bytes = declared.unwrap_or(usize::MAX).min(self.body_bytes_max(user));
        if bytes <= SMALL_BODY_BYTES_MAX
            || matches!(parts.method, Method::GET | Method::HEAD)
            || is_exempt(parts, user)
        {
            return Ok(None);
        }
        let message = "too many large requests in flight, please try again later";
        let share = self.bodies.try_take(&tenant_of(user), bytes);
        share.map(Some).ok_or_else(|| Status::too_many_requests(message, RETRY_AFTER_S))
    }

    /// Buffers a request's body, and gives up the seat while waiting for a slow client.
    ///
    /// # Errors
    /// Those of [`read_body`]; 429 if the tenant has too many slow requests, or no seat becomes free.
    pub(super) async fn receive_body(
        &self,
        parts: &Parts,
        info: &RequestInfo,
        user: &UserInfo,
        body: Body,
        seat: &mut Option<Seat>,
    ) -> Result<Body, Status> {
        if !seat.as_ref().is_some_and(Seat::is_limited) || body.is_end_stream() || is_exempt(parts, user) {
            return Ok(body);
        }
        let mut read = Box::pin(read_body(parts, body, self.body_bytes_max(user)));
        if let Ok(bytes) = tokio::time::timeout(SEATED_READ_MAX, &mut read).await {
            return bytes.map(Body::from);
        }
        *seat = None;
        // Seats no longer bound the number of these requests.
        let message = "too many slow requests in flight, please try again later";
        let share = self.bodies.try_take(&tenant_of(user), SMALL_BODY_BYTES_MAX);
        let waiting = share.ok_or_else(|| Status::too_many_requests(message, RETRY_AFTER_S));
        let _waiting = waiting.inspect_err(|status| self.count_termination(parts, info, status))?;
        let bytes = read.await?;
        *seat = Box::pin(self.acquire_seat(parts, user, info, &mut None)).await?;
        Ok(Body::from(bytes))
    }
}

/// Whether a request comes from an administrator or a component in this process.
pub(super) fn is_exempt(parts: &Parts, user: &UserInfo) -> bool {
    user.in_group(UserInfo::MASTERS) || parts.extensions.get::<Peer>().is_none()
}

/// Like [`is_exempt`], but includes nodes, whose streams grow with the size of the cluster.
pub(super) fn is_exempt_or_node(parts: &Parts, user: &UserInfo) -> bool {
    is_exempt(parts, user) || node_of(&user.name, &user.groups).is_some()
}
