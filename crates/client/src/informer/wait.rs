//! Waits for a condition on one object, without a store.

use futures::StreamExt as _;
use futures::stream::BoxStream;
use kube::Api;
use kube::api::ApiResource;
use kube::runtime::wait::Error;
use kube::runtime::watcher;

use super::raw::RawObject;
use super::{Object, ObjectKey};

/// Watches an object until `condition` holds, and returns it; `None` stands for an absent object.
///
/// # Errors
/// If the watch fails or the object cannot be decoded. Nothing is retried.
pub async fn await_condition<K: Object<DynamicType = ()>>(
    client: kube::Client,
    key: ObjectKey,
    condition: fn(Option<&K>) -> bool,
) -> Result<Option<K>, Error> {
    let mut versions = watch_object(client, &ApiResource::erase::<K>(&()), &key);
    loop {
        // A watcher never ends.
        let Some(version) = versions.next().await else { return std::future::pending().await };
        let decoded = version.map_err(Error::ProbeFailed)?.map(|raw| serde_json::from_str::<K>(&raw.rest));
        let object = decoded.transpose().map_err(undecodable)?;
        if condition(object.as_ref()) {
            return Ok(object);
        }
    }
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
