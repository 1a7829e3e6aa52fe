//! Reads the small request bodies: settings, secret variables, standard input, SQL and key-value data.

use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use coracle_api::status::Status;
use http_body_util::BodyExt as _;

/// Maximum size of a request body, in bytes. Secrets and stored values have the same limit.
pub(crate) const REQUEST_BYTES_MAX: usize = 1 << 20;
/// How long a client may take to send the body.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Reads a whole body; 413 if it is too large, and 408 if it is too slow.
pub(crate) async fn read_body(body: &mut Body) -> Result<Bytes, Status> {
    let mut bytes = Vec::new();
    let deadline = tokio::time::Instant::now() + REQUEST_TIMEOUT;
    let timed_out = |_| Status::failure(408, "Timeout", "timed out reading the request body");
    while let Some(frame) = tokio::time::timeout_at(deadline, body.frame()).await.map_err(timed_out)? {
        let frame = frame
            .map_err(|error| Status::bad_request(format!("failed to read the request body: {error}")))?;
        bytes.extend_from_slice(&frame.into_data().unwrap_or_default());
        if bytes.len() > REQUEST_BYTES_MAX {
            return Err(Status::too_large(format!("limit is {REQUEST_BYTES_MAX} bytes")));
        }
    }
    Ok(bytes.into())
}
