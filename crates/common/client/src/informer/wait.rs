//! Watches without a store, for callers that wait for a condition.

use futures::StreamExt as _;
use futures::stream::BoxStream;
use kube::Api;
use kube::api::ApiResource;
use kube::runtime::wait::Error;
use kube::runtime::watcher::Event;
use kube::runtime::{WatchStreamExt as _, watcher};

use super::raw::RawObject;
use super::{Object, ObjectKey};

/// Watches an object until `condition` holds, and returns it; `None` stands for an absent object.
///
/// # Errors
/// If the watch fails or the object cannot be decoded. Nothing is retried.
pub async fn await_condition<K: Object<DynamicType = ()>>(
    client: kube::Client,
    key: ObjectKey,
    condition: impl Fn(Option<&K>) -> bool,
) -> Result<Option<K>, Error> {
    let mut versions = watch_object(client, &ApiResource::erase::<K>(&()), &key);
    loop {
        // A watcher never ends.
        let Some(version) = versions.next().await else { return std::future::pending().await };
        let decoded = version.map_err(Error::ProbeFailed)?.map(|raw| K::from_json(&raw.rest));
        let object = decoded.transpose().map_err(undecodable)?;
        if condition(object.as_ref()) {
            return Ok(object);
        }
    }
}

/// Lists and watches the objects of one namespace, without their managedFields. Failed requests are retried with
/// back-off, and an object that cannot be decoded yields an error.
pub fn watch_objects<K: Object<DynamicType = ()>>(
    client: kube::Client,
    namespace: &str,
    config: watcher::Config,
) -> BoxStream<'static, serde_json::Result<Event<K>>> {
    let events = watch_namespace(client, &ApiResource::erase::<K>(&()), namespace, config);
    events.map(decode_event::<K>).boxed()
}

fn decode_event<K: Object>(event: Event<RawObject>) -> serde_json::Result<Event<K>> {
    Ok(match event {
        Event::Apply(raw) => Event::Apply(K::from_json(&raw.rest)?),
        Event::Delete(raw) => Event::Delete(K::from_json(&raw.rest)?),
        Event::Init => Event::Init,
        Event::InitApply(raw) => Event::InitApply(K::from_json(&raw.rest)?),
        Event::InitDone => Event::InitDone,
    })
}

fn watch_namespace(
    client: kube::Client,
    resource: &ApiResource,
    namespace: &str,
    config: watcher::Config,
) -> BoxStream<'static, Event<RawObject>> {
    let api: Api<RawObject> = Api::namespaced_with(client, namespace, resource);
    watcher(api, config).default_backoff().filter_map(|event| std::future::ready(event.ok())).boxed()
}

fn watch_object(
    client: kube::Client,
    resource: &ApiResource,
    key: &ObjectKey,
) -> BoxStream<'static, watcher::Result<Option<RawObject>>> {
    let api: Api<RawObject> = match key.namespace() {
        Some(namespace) => Api::namespaced_with(client, namespace, resource),
        None => Api::all_with(client, resource),
    };
    watcher::watch_object(api, &key.name).boxed()
}

fn undecodable(error: serde_json::Error) -> Error {
    Error::ProbeFailed(watcher::Error::WatchFailed(kube::Error::SerdeError(error)))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use coracle_test_support::fake_api::FakeApi;
    use k8s_openapi::api::core::v1::ConfigMap;
    use serde_json::json;
    use tokio::time::timeout;

    use super::*;

    type Events = BoxStream<'static, serde_json::Result<Event<ConfigMap>>>;

    fn watch(api: &FakeApi) -> Events {
        watch_objects(api.client("watch"), "default", watcher::Config::default().streaming_lists())
    }

    async fn next(events: &mut Events) -> serde_json::Result<Event<ConfigMap>> {
        timeout(Duration::from_secs(120), events.next()).await.unwrap().unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn watch_decodes_events_and_continues_after_an_invalid_object() {
        let api = FakeApi::default();
        let map = json!({ "metadata": { "name": "a", "managedFields": [{}] }, "immutable": true });
        let is_map = |map: &ConfigMap| map.immutable == Some(true) && map.metadata.managed_fields.is_none();
        api.put("configmaps", map.clone());
        let mut events = watch(&api);
        assert!(matches!(next(&mut events).await, Ok(Event::Init)));
        assert!(matches!(next(&mut events).await, Ok(Event::InitApply(found)) if is_map(&found)));
        assert!(matches!(next(&mut events).await, Ok(Event::InitDone)));

        api.put("configmaps", json!({ "metadata": { "name": "invalid" }, "data": 1 }));
        assert!(next(&mut events).await.is_err());
        api.put("configmaps", map.clone());
        assert!(matches!(next(&mut events).await, Ok(Event::Apply(found)) if is_map(&found)));
        api.delete("configmaps", &map);
        assert!(matches!(next(&mut events).await, Ok(Event::Delete(found)) if is_map(&found)));
    }

    #[tokio::test(start_paused = true)]
    async fn watch_retries_failed_requests() {
        let api = FakeApi::default();
        api.set_unavailable("watch", true);
        let mut events = watch(&api);
        assert!(timeout(Duration::from_secs(300), events.next()).await.is_err());
        api.set_unavailable("watch", false);
        assert!(matches!(next(&mut events).await, Ok(Event::Init)));
        assert!(matches!(next(&mut events).await, Ok(Event::InitDone)));
    }
}
