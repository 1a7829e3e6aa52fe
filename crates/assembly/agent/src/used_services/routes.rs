//! Follows the routes of the gateway, which needs the definitions of their backends before the first request.

use coracle_client::{Informer, Informers, ObjectKey, Selection};
use coracle_network_client::gateway_informers::{self, GatewayApi};
use futures::stream::{self, BoxStream, StreamExt as _};
use k8s_openapi::api::networking::v1::Ingress;

use super::preload;

/// Yields the Services that routes refer to, once all routes are known and after each change.
pub(super) fn backends(client: kube::Client, informers: Informers) -> BoxStream<'static, Vec<Selection>> {
    let started = async move {
        let ingresses = informers.get::<Ingress>();
        ingresses.synced().await;
        let mut api = if gateway_informers::is_used(&client, &informers).await {
            Some(GatewayApi::start_without_services(&client, &informers).await)
        } else {
            None
        };
        let ingress_changes = stream::unfold(ingresses.subscribe(), |mut changes| async move {
            changes.next().await?;
            while changes.try_next().is_some() {}
            Some((None, changes))
        });
        let api_changes = gateway_informers::watch_when_used(client, informers).map(Some);
        stream::iter([None]).chain(stream::select(ingress_changes, api_changes)).map(
            move |changed: Option<GatewayApi>| {
                if changed.is_some() {
                    api = changed;
                }
                selections(&ingresses, api.as_ref())
            },
        )
    };
    stream::once(started).flatten().boxed()
}

fn selections(ingresses: &Informer<Ingress>, api: Option<&GatewayApi>) -> Vec<Selection> {
    let mut all: Vec<_> = ingresses.list().iter().flat_map(|ingress| preload::backends(ingress)).collect();
    if let Some(objects) = api.map(GatewayApi::objects) {
        // A backend is in the namespace of its route or of a ReferenceGrant.
        let mut keys: Vec<_> = objects.grants.iter().map(|grant| ObjectKey::of(&**grant)).collect();
        keys.extend(objects.http_routes.iter().map(|route| ObjectKey::of(&**route)));
        keys.extend(objects.grpc_routes.iter().map(|route| ObjectKey::of(&**route)));
        keys.extend(objects.tls_routes.iter().map(|route| ObjectKey::of(&**route)));
        all.extend(keys.iter().map(|key| preload::whole(&key.namespace)));
    }
    all
}
