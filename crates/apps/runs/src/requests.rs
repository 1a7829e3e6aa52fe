//! What the requests of this crate to the API server have in common.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_apps_types::Run;
use coracle_client::api_message;
use coracle_util::backoff::Backoff;
use futures::future::BoxFuture;
use http::{Request, Response};

/// The user that writes Runs and their pods.
pub const USER: &str = "system:run-controller";
/// The pause after a failed request to the API server. It doubles up to the maximum.
const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(2);

/// The API server as a function. A request is authenticated by its [`UserInfo`] extension.
pub type Handler =
    Arc<dyn Fn(Request<Body>) -> BoxFuture<'static, Result<Response<Body>, Infallible>> + Send + Sync>;

pub(crate) fn user() -> UserInfo {
    UserInfo::new(USER, [UserInfo::MASTERS])
}

pub(crate) fn namespace(run: &Run) -> &str {
    run.metadata.namespace.as_deref().unwrap_or_default()
}

pub(crate) fn new_backoff() -> Backoff {
    Backoff::new(RETRY_MIN, RETRY_MAX)
}

pub(crate) fn to_status(error: kube::Error) -> Status {
    match error {
        kube::Error::Api(status) => Status::failure(status.code, &status.reason, status.message.clone()),
        other => Status::service_unavailable(api_message(&other)),
    }
}

/// Whether repeating a request cannot help. After any other error, a write may have happened.
pub(crate) fn is_rejection(status: &Status) -> bool {
    (400..500).contains(&status.code) && ![408, 429].contains(&status.code)
}
