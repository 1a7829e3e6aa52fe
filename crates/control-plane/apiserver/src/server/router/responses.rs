//! Fair shares of the memory for responses that clients have yet to read.
//!
//! A large document is charged as a whole before it is sent, so that the client can get a proper error. All other
//! responses, such as watches, logs, blobs and proxied pages, are charged chunk by chunk in the connection's
//! [`Outbox`], and are aborted if a chunk does not fit.

use std::sync::{Arc, OnceLock};

use axum::body::{Body, HttpBody as _};
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_util::io::guarded;
use http::header::CONTENT_LENGTH;
use http::request::Parts;
use http::{Method, Response};
use http_body_util::BodyExt as _;

use super::HandlerChain;
use super::clients::{RETRY_AFTER_S, SMALL_BODY_BYTES_MAX, is_exempt, is_exempt_or_node};
use crate::request::{Outbox, Peer, tenant_of};

/// Maximum total size of the unread responses, in bytes. A tenant gets up to half.
pub(super) const UNREAD_BYTES_MAX: usize = 256 << 20;
/// The most that one document is charged, in bytes, so that a list of any size can be read.
const DOCUMENT_CHARGE_BYTES_MAX: usize = UNREAD_BYTES_MAX / 4;

/// A request extension that records who gets the response, once the request is authenticated.
#[derive(Clone)]
pub(super) struct Recipient {
    outbox: Arc<Outbox>,
    /// `None` for a user who is exempt.
    tenant: Arc<OnceLock<Option<String>>>,
}

/// A response extension: the whole body has already been charged.
#[derive(Clone)]
struct Charged;

impl Recipient {
    /// Adds the extension to a request from the network. A request that the console passes on already has one, and
    /// its response is tracked when it leaves the console.
    pub(super) fn attach(parts: &mut Parts) -> Option<Self> {
        let peer = parts.extensions.get::<Peer>().filter(|_| parts.extensions.get::<Self>().is_none())?;
        let recipient = Self { outbox: Arc::clone(&peer.outbox), tenant: Arc::default() };
        parts.extensions.insert(recipient.clone());
        Some(recipient)
    }

    /// Records the user of a request.
    pub(super) fn identify(parts: &Parts, user: &UserInfo) {
        if let Some(recipient) = parts.extensions.get::<Self>() {
            recipient.tenant.get_or_init(|| (!is_exempt_or_node(parts, user)).then(|| tenant_of(user)));
        }
    }
}

impl HandlerChain {
    /// Charges a document until its last byte is sent. `bytes` is its size before compression. Administrators and
    /// components in this process are exempt.
    ///
    /// # Errors
    /// If the tenant's unread responses exceed its share: 429, or 504 for a write, which must not be retried blindly.
    pub(super) fn charge_response(
        &self,
        parts: &Parts,
        user: &UserInfo,
        bytes: usize,
        mut response: Response<Body>,
    ) -> Result<Response<Body>, Status> {
        let length = response.body().size_hint().exact().and_then(|length| usize::try_from(length).ok());
        let bytes = bytes.max(length.unwrap_or(0)).min(DOCUMENT_CHARGE_BYTES_MAX);
        if bytes <= SMALL_BODY_BYTES_MAX || parts.method == Method::HEAD || is_exempt(parts, user) {
            return Ok(response);
        }
        let share = self.responses.try_take(&tenant_of(user), bytes);
        let share = Arc::new(share.ok_or_else(|| too_much_unread(&parts.method))?);
        if let Some(length) = length {
            response.headers_mut().insert(CONTENT_LENGTH, length.into());
        }
        response.extensions_mut().insert(Charged);
        Ok(response.map(|body| {
            Body::new(body.map_frame(move |frame| {
                // The connection buffers chunks after it has dropped the body.
                frame.map_data(|bytes| guarded(bytes, Arc::clone(&share)))
            }))
        }))
    }

    /// Subjects a response to the send timeout, and charges its chunks. Administrators and nodes are exempt.
    /// Responses without a user, such as the console's static files, only have the timeout.
    pub(super) fn track_response(
        &self,
        recipient: Option<Recipient>,
        response: Response<Body>,
    ) -> Response<Body> {
        let Some(Recipient { outbox, tenant }) = recipient else { return response };
        let tenant = match tenant.get() {
            Some(None) => return response,
            Some(Some(tenant)) if response.extensions().get::<Charged>().is_none() => Some(tenant.clone()),
            _ => None,
        };
        let quota = self.responses.clone();
        let charge = tenant.map(|tenant| move |bytes| quota.try_take(&tenant, bytes));
        response.map(|body| outbox.track(body, charge))
    }
}

fn too_much_unread(method: &Method) -> Status {
    if method == Method::GET {
        Status::too_many_requests("too many large responses in flight, please try again later", RETRY_AFTER_S)
    } else {
        Status::timeout("the request was processed, but too many large responses are in flight", 0)
    }
}
