//! Waits for a running informer to reach the present.
//!
//! Informers outlive terms of leadership. After an outage, a process can acquire the lease before its watches have
//! resumed, while its caches still lack what the previous leader created.

use std::time::Duration;

use coracle_util::backoff::Backoff;
use futures::future::BoxFuture;
use kube::api::{ApiResource, ListParams};
use kube::core::DynamicObject;
use tokio::sync::watch;

use super::{Informer, Object};
use crate::Api;

/// How long to wait. After that the watch is assumed broken, and the caller continues with its cache.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);
/// Objects per page of the list, which bounds the memory for a large cluster.
const PAGE_OBJECTS: u32 = 500;
/// The pause after a failed list. It doubles up to the maximum.
const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(2);

impl<K: Object> Informer<K> {
    /// Waits until this informer, which must have no selection, has observed every object that exists now. That costs
    /// a list of their metadata, unless the informer is still reading its first list.
    pub fn caught_up(&self, client: &kube::Client) -> BoxFuture<'static, ()> {
        if !self.has_synced() {
            return self.synced_owned();
        }
        catch_up(client.clone(), self.resource(), self.revision())
    }
}

fn catch_up(
    client: kube::Client,
    resource: &ApiResource,
    observed: watch::Receiver<u64>,
) -> BoxFuture<'static, ()> {
    let api = Api::<DynamicObject>::all_with(client, resource);
    let kind = resource.kind.clone();
    Box::pin(async move {
        if tokio::time::timeout(CATCH_UP_TIMEOUT, wait_for_newest(&api, observed)).await.is_err() {
            tracing::warn!(%kind, "timed out waiting for the informer cache to catch up");
        }
    })
}

async fn wait_for_newest(api: &Api<DynamicObject>, mut observed: watch::Receiver<u64>) {
    let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
    let newest = loop {
        match newest_revision(api).await {
            Ok(revision) => break revision,
            Err(error) => tracing::debug!(%error, "failed to list objects, retrying"),
        }
        backoff.sleep().await;
    };

    while *observed.borrow_and_update() < newest {
        if observed.changed().await.is_err() {
            return;
        }
    }
}

/// The highest resourceVersion of any object. That of the list itself would take a bookmark to reach the informer.
async fn newest_revision(api: &Api<DynamicObject>) -> kube::Result<u64> {
    let mut params = ListParams::default().limit(PAGE_OBJECTS);
    let mut newest: u64 = 0;
    loop {
        let page = api.list_metadata(&params).await?;
        for object in &page.items {
            let version = object.metadata.resource_version.as_deref().unwrap_or_default();
            newest = newest.max(version.parse().unwrap_or(0));
        }

        match page.metadata.continue_.as_deref() {
            None | Some("") => return Ok(newest),
            Some(token) => params = params.continue_token(token),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use coracle_test_support::fake_api::FakeApi;
    use k8s_openapi::api::core::v1::ConfigMap;
    use kube::client::Body;
    use serde_json::json;
    use tokio::time::timeout;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::Informers;

    /// A client whose lists have an object with this resourceVersion.
    fn client_at(version: &str) -> kube::Client {
        let item = json!({"metadata": {"name": "a", "resourceVersion": version}});
        let list = json!({"metadata": {"resourceVersion": "100"}, "items": [item]}).to_string();
        let service = tower::service_fn(move |_: http::Request<Body>| {
            let response = http::Response::new(Body::from(list.clone().into_bytes()));
            std::future::ready(Ok::<_, Infallible>(response))
        });
        kube::Client::new(service, "default")
    }

    #[tokio::test(start_paused = true)]
    async fn waits_for_the_newest_object() {
        let api = FakeApi::default();
        let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}});
        api.put("configmaps", map.clone());
        let maps = Informers::new(api.client("informers"), CancellationToken::new()).get::<ConfigMap>();
        maps.synced().await;

        let mut caught_up = maps.caught_up(&client_at("2"));
        assert!(timeout(CATCH_UP_TIMEOUT / 4, &mut caught_up).await.is_err());
        api.put("configmaps", map);
        assert!(timeout(CATCH_UP_TIMEOUT / 4, caught_up).await.is_ok());
    }
}
