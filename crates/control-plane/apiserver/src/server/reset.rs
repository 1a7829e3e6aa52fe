//! The path at which tests reset a namespace.

use coracle_api::meta;
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use futures::future::BoxFuture;
use http::{Method, StatusCode};
use serde_json::{Value, json};

use super::Extension;
use crate::registry::{Registry, reset_namespace};

/// Handles `POST {"namespace": NAME}`.
pub(super) struct NamespaceReset(pub(super) Registry);

impl Extension for NamespaceReset {
    fn path(&self) -> &str {
        coracle_api::RESET_PATH
    }

    fn handle(
        &self,
        method: Method,
        _: UserInfo,
        body: Value,
    ) -> BoxFuture<'_, Result<(StatusCode, Value), Status>> {
        Box::pin(async move {
            if method != Method::POST {
                return Err(Status::method_unknown());
            }
            reset_namespace(&self.0, meta::text(&body, "namespace")).await?;
            Ok((StatusCode::OK, json!({})))
        })
    }
}
