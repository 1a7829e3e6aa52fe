//! `GET /imageConfig?namespace=...&image=...`: the `/runtime-config.toml` of an image, which is empty if it has none.
//!
//! The applications API finds an application's key-value stores with it, since servers do not unpack images.

use std::sync::Arc;

use axum::extract::{Query, State};
use axum::http::StatusCode;
use serde::Deserialize;

use super::Host;
use super::databases::image_id;

#[derive(Deserialize)]
pub(super) struct Parameters {
    namespace: String,
    image: String,
}

pub(super) async fn serve(
    State(host): State<Arc<Host>>,
    Query(Parameters { namespace, image }): Query<Parameters>,
) -> Result<Vec<u8>, (StatusCode, String)> {
    let content = match image_id(&host, &image, &namespace).await {
        Ok(id) => host.runtime.image_config(id).await,
        Err(error) => Err(error),
    };
    content.map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, format!("failed to read the image: {error}\n")))
}
