//! Tells authenticated clients where the other servers are, so that they can fail over.

use std::sync::Arc;

use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_apiserver::Extension;
use coracle_bootstrap::server_list::{self, ServerDiscovery};
use coracle_store::Kv;
use futures::future::BoxFuture;
use http::{Method, StatusCode};
use serde_json::{Value, json};

/// The endpoint that lists the live servers.
pub(crate) struct ServerDiscoveryApi {
    pub(crate) kv: Arc<dyn Kv>,
    pub(crate) api_host: Option<String>,
}

impl Extension for ServerDiscoveryApi {
    fn path(&self) -> &str {
        server_list::PATH
    }

    fn handle(
        &self,
        method: Method,
        _: UserInfo,
        _: Value,
    ) -> BoxFuture<'_, Result<(StatusCode, Value), Status>> {
        Box::pin(async move {
            if method != Method::GET {
                return Err(Status::method_unknown());
            }
            let servers = coracle_apiserver::servers(&*self.kv).await;
            let servers = servers.map_err(|error| Status::service_unavailable(error.to_string()))?;
            Ok((StatusCode::OK, json!(ServerDiscovery { servers, api_host: self.api_host.clone() })))
        })
    }
}
