//! The client side of joining a cluster as a server.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use coracle_api::status::Status;
use coracle_bootstrap::discovery::connect;
use coracle_bootstrap::token::JoinToken;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use http::uri::{Authority, Scheme, Uri};

use super::api::{JoinRequest, JoinResponse, MembershipApi, PATH};

const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(15);
/// Attempts while the cluster has no leader or another server is being added.
const ATTEMPTS_MAX: usize = 10;
const RETRY_DELAY: Duration = Duration::from_secs(1);
const RESPONSE_BYTES_MAX: usize = 1024 * 1024;
/// The port used if the URL has none.
const PORT_DEFAULT: u16 = 6443;

/// The existing server to join through.
#[derive(Clone)]
pub enum JoinTarget {
    /// A remote server.
    Remote {
        /// `https://HOST:PORT`.
        url: String,
        /// A server token.
        token: JoinToken,
        /// Whether this process will register a node with the server's name. The join then fails if the name is taken.
        has_node: bool,
    },
    /// A server of this process.
    InProcess(Arc<MembershipApi>),
}

/// Sends a join request. Requests to a remote server are retried on 503.
///
/// # Errors
/// If the server does not respond, the token is rejected, or the response is malformed.
pub(crate) async fn join(join_target: &JoinTarget, request: &JoinRequest) -> Result<JoinResponse> {
    let (url, token) = match join_target {
        JoinTarget::InProcess(api) => {
            let admitted = api.add_learner(request).await;
            return admitted.map_err(|status| anyhow::anyhow!(status.message));
        }
        JoinTarget::Remote { url, token, .. } => (url, token),
    };
    let target: Uri = url.parse().with_context(|| format!("invalid server URL {url:?}"))?;
    if target.scheme() != Some(&Scheme::HTTPS) {
        bail!("invalid server URL {url:?}: expected https://HOST:PORT");
    }
    let authority =
        target.authority().with_context(|| format!("invalid server URL {url:?}: missing host"))?.clone();
    let mut last_error = None;
    for _ in 0..ATTEMPTS_MAX {
        let attempt =
            tokio::time::timeout(ATTEMPT_TIMEOUT, send_join_request(&authority, token, request)).await;
        match attempt.unwrap_or_else(|_| bail!("timed out after {}s", ATTEMPT_TIMEOUT.as_secs())) {
            Ok(Ok(response)) => return Ok(response),
            Ok(Err(status)) if status.code != 503 => {
                bail!("{url} rejected the join request: {}", status.message)
            }
            Ok(Err(status)) => last_error = Some(anyhow::anyhow!(status.message)),
            Err(error) => return Err(error.context(format!("failed to join through {url}"))),
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    Err(last_error
        .unwrap_or_else(|| anyhow::anyhow!("no join request was sent"))
        .context(format!("failed to join through {url}")))
}

async fn send_join_request(
    authority: &Authority,
    token: &JoinToken,
    request: &JoinRequest,
) -> Result<std::result::Result<JoinResponse, Status>> {
    let host = authority.host();
    let port = authority.port_u16().unwrap_or(PORT_DEFAULT);
    let stream = connect(host, port, token).await?;
    let http_request = http::Request::post(PATH)
        .header(HOST, authority.as_str())
        .header(AUTHORIZATION, format!("Bearer {}", token.bearer()))
        .header(CONTENT_TYPE, "application/json")
        .body(coracle_dialer::http_client::full(serde_json::to_vec(request)?))?;
    let response = coracle_dialer::http_client::send_over(stream, http_request).await?;
    let code = response.status();
    let body = coracle_dialer::http_client::read_body(response.into_body(), RESPONSE_BYTES_MAX)
        .await
        .context("failed to read join response")?;
    if code.is_success() {
        return Ok(Ok(serde_json::from_slice(&body).context("invalid join response")?));
    }
    let status = serde_json::from_slice(&body);
    Ok(Err(status.unwrap_or_else(|_| Status::failure(code.as_u16(), "Unknown", code.to_string()))))
}
