//! Typed requests to the API server, with the method names and errors of `kube::Api`.
//!
//! `kube::Api` compiles the request's future and the object's serde code again for each kind in each crate. Here all
//! requests share one function, and objects are converted by [`coracle_json`].

use std::marker::PhantomData;

use coracle_json::{FromJson, ToJson};
use futures::future::BoxFuture;
use k8s_openapi::api::authentication::v1::TokenRequest;
use k8s_openapi::api::core::v1::ServiceAccount;
use kube::api::{
    ApiResource, DeleteParams, GetParams, ListParams, ObjectList, Patch, PatchParams, PostParams,
};
use kube::core::{DynamicObject, NamespaceResourceScope, PartialObjectMeta, Request, request};
use kube::{Client, Error, Resource, Result};
use serde::Serialize;

/// A client for the objects of one kind. Every request fails if there is no response, if its status is an error, or
/// if it cannot be decoded.
pub struct Api<K> {
    client: Client,
    requests: Request,
    kind: PhantomData<fn() -> K>,
}

impl<K> Clone for Api<K> {
    fn clone(&self) -> Self {
        Self::at(self.client.clone(), self.requests.url_path.clone())
    }
}

impl<K: Resource<DynamicType = ()>> Api<K> {
    /// A client for cluster-scoped objects, or for the objects of all namespaces.
    #[must_use]
    pub fn all(client: Client) -> Self {
        Self::at(client, K::url_path(&(), None))
    }

    /// A client for the objects of one namespace.
    #[must_use]
    pub fn namespaced(client: Client, namespace: &str) -> Self
    where
        K: Resource<Scope = NamespaceResourceScope>,
    {
        Self::at(client, K::url_path(&(), Some(namespace)))
    }
}

impl Api<DynamicObject> {
    /// [`Self::all`] for a kind that is known only at run time.
    #[must_use]
    pub fn all_with(client: Client, resource: &ApiResource) -> Self {
        Self::at(client, DynamicObject::url_path(resource, None))
    }

    /// [`Self::namespaced`] for a kind that is known only at run time.
    #[must_use]
    pub fn namespaced_with(client: Client, namespace: &str, resource: &ApiResource) -> Self {
        Self::at(client, DynamicObject::url_path(resource, Some(namespace)))
    }
}

impl<K: FromJson> Api<K> {
    /// Reads an object.
    pub async fn get(&self, name: &str) -> Result<K> {
        decode(fetch(&self.client, self.requests.get(name, &GetParams::default())).await)
    }

    /// Reads an object; `None` if it does not exist.
    pub async fn get_opt(&self, name: &str) -> Result<Option<K>> {
        optional(self.get(name).await)
    }

    /// Lists objects.
    pub async fn list(&self, params: &ListParams) -> Result<ObjectList<K>>
    where
        K: Clone,
    {
        decode(fetch(&self.client, self.requests.list(params)).await)
    }

    /// Patches an object and returns the result.
    pub async fn patch<P: Serialize>(&self, name: &str, params: &PatchParams, patch: &Patch<P>) -> Result<K> {
        decode(fetch(&self.client, self.requests.patch(name, params, patch)).await)
    }

    /// Patches an object's status and returns the result.
    pub async fn patch_status<P: Serialize>(
        &self,
        name: &str,
        params: &PatchParams,
        patch: &Patch<P>,
    ) -> Result<K> {
        decode(fetch(&self.client, self.requests.patch_subresource("status", name, params, patch)).await)
    }
}

impl<K: FromJson + ToJson> Api<K> {
    /// Creates an object and returns it as stored.
    pub async fn create(&self, params: &PostParams, object: &K) -> Result<K> {
        let body = encode(object)?;
        decode(fetch(&self.client, self.requests.create(params, body)).await)
    }

    /// Replaces an object and returns it as stored.
    pub async fn replace(&self, name: &str, params: &PostParams, object: &K) -> Result<K> {
        let body = encode(object)?;
        decode(fetch(&self.client, self.requests.replace(name, params, body)).await)
    }

    /// Replaces an object's status and returns the object as stored.
    pub async fn replace_status(&self, name: &str, params: &PostParams, object: &K) -> Result<K> {
        let body = encode(object)?;
        decode(fetch(&self.client, self.requests.replace_subresource("status", name, params, body)).await)
    }
}

impl Api<ServiceAccount> {
    /// Requests a token for a service account.
    pub async fn create_token_request(
        &self,
        name: &str,
        params: &PostParams,
        request: &TokenRequest,
    ) -> Result<TokenRequest> {
        self.create_subresource("token", name, params, request).await
    }
}

impl<K> Api<K> {
    /// Reads an object's metadata.
    pub async fn get_metadata(&self, name: &str) -> Result<PartialObjectMeta> {
        decode(fetch(&self.client, self.requests.get_metadata(name, &GetParams::default())).await)
    }

    /// Reads an object's metadata; `None` if the object does not exist.
    pub async fn get_metadata_opt(&self, name: &str) -> Result<Option<PartialObjectMeta>> {
        optional(self.get_metadata(name).await)
    }

    /// Lists the metadata of objects.
    pub async fn list_metadata(&self, params: &ListParams) -> Result<ObjectList<PartialObjectMeta>> {
        decode(fetch(&self.client, self.requests.list_metadata(params)).await)
    }

    /// Patches an object and returns its metadata.
    pub async fn patch_metadata<P: Serialize>(
        &self,
        name: &str,
        params: &PatchParams,
        patch: &Patch<P>,
    ) -> Result<PartialObjectMeta> {
        decode(fetch(&self.client, self.requests.patch_metadata(name, params, patch)).await)
    }

    /// Posts `object` to a subresource and returns the response.
    pub async fn create_subresource<I: ToJson, T: FromJson>(
        &self,
        subresource: &str,
        name: &str,
        params: &PostParams,
        object: &I,
    ) -> Result<T> {
        let body = encode(object)?;
        decode(fetch(&self.client, self.requests.create_subresource(subresource, name, params, body)).await)
    }

    /// Deletes an object, or starts its graceful deletion.
    pub async fn delete(&self, name: &str, params: &DeleteParams) -> Result<()> {
        fetch(&self.client, self.requests.delete(name, params)).await.map(drop)
    }

    /// Deletes the objects that `selection` matches.
    pub async fn delete_collection(&self, params: &DeleteParams, selection: &ListParams) -> Result<()> {
        fetch(&self.client, self.requests.delete_collection(params, selection)).await.map(drop)
    }

    fn at(client: Client, path: String) -> Self {
        Self { client, requests: Request::new(path), kind: PhantomData }
    }
}

/// Sends a request and returns the body of the response.
#[inline(never)]
fn fetch(
    client: &Client,
    request: Result<http::Request<Vec<u8>>, request::Error>,
) -> BoxFuture<'_, Result<String>> {
    Box::pin(async move { client.request_text(request.map_err(Error::BuildRequest)?).await })
}

fn encode(object: &impl ToJson) -> Result<Vec<u8>> {
    object.to_json().map(String::into_bytes).map_err(Error::SerdeError)
}

fn decode<T: FromJson>(response: Result<String>) -> Result<T> {
    T::from_json(&response?).map_err(Error::SerdeError)
}

fn optional<T>(response: Result<T>) -> Result<Option<T>> {
    match response {
        Err(Error::Api(status)) if status.is_not_found() => Ok(None),
        other => other.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use coracle_test_support::fake_api::FakeApi;
    use k8s_openapi::api::core::v1::ConfigMap;
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn writes_and_reads_objects_of_one_namespace() {
        let client = FakeApi::default().client("api");
        let params = PostParams::default();
        let maps = Api::<ConfigMap>::namespaced(client.clone(), "team");
        let new = ConfigMap::from_value(&json!({ "metadata": { "name": "a" } })).unwrap();
        let created = maps.create(&params, &new).await.unwrap();
        assert_eq!(created.metadata.namespace.as_deref(), Some("team"));

        let changed = ConfigMap { immutable: Some(true), ..created };
        let replaced = maps.replace("a", &params, &changed).await.unwrap();
        assert_eq!(replaced.immutable, Some(true));
        let stale = maps.replace("a", &params, &changed).await;
        assert!(matches!(stale, Err(Error::Api(status)) if status.code == 409));

        assert_eq!(maps.get("a").await.unwrap(), replaced);
        assert_eq!(maps.get_metadata("a").await.unwrap().metadata, replaced.metadata);
        let resource = ApiResource::erase::<ConfigMap>(&());
        let dynamic = Api::<DynamicObject>::namespaced_with(client.clone(), "team", &resource);
        assert_eq!(dynamic.get("a").await.unwrap().metadata, replaced.metadata);
        assert_eq!(Api::<ConfigMap>::namespaced(client, "other").get_opt("a").await.unwrap(), None);
    }

    #[tokio::test]
    async fn only_a_missing_object_reads_as_none() {
        let server = FakeApi::default();
        server.put("configmaps", json!({ "metadata": { "name": "invalid" }, "data": 1 }));
        let maps = Api::<ConfigMap>::namespaced(server.client("api"), "default");
        assert!(matches!(maps.get_opt("missing").await, Ok(None)));
        assert!(matches!(maps.get_metadata_opt("missing").await, Ok(None)));
        assert!(matches!(maps.get_opt("invalid").await, Err(Error::SerdeError(_))));

        server.set_unavailable("api", true);
        assert!(matches!(maps.get_opt("missing").await, Err(Error::Api(status)) if status.code == 503));
        assert!(matches!(maps.get_metadata_opt("missing").await, Err(Error::Api(_))));
        assert!(matches!(maps.delete("missing", &DeleteParams::default()).await, Err(Error::Api(_))));
    }
}
