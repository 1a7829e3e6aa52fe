//! Serves the stores to the applications API, with the identity and the quotas that pods have.

use coracle_api::status::Status;
use coracle_apps_api::{AppId, KeyValueOperation, KeyValueRequest, KeyValueResponse, KeyValues};
use coracle_keyvalue_protocol::{self as protocol, KEY_BYTES_MAX, Operation};
use coracle_spin::runtime_config::is_cluster_store;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::StatusCode;
use prost::Message as _;

use super::storage::{Owner, read_failure, write_failure};
use super::{Failure, KeyValueApi, VISITED_KEY_BYTES};

/// The number of stores in a page. Each takes one scan.
const STORES_PER_PAGE: usize = 32;

impl KeyValues for KeyValueApi {
    fn execute<'a>(
        &'a self,
        id: &'a AppId,
        request: KeyValueRequest,
    ) -> BoxFuture<'a, Result<KeyValueResponse, Status>> {
        async move {
            let owner = self.owner(id.namespace(), id.name().to_owned()).await.map_err(to_status)?;
            self.execute_for(owner, request).await.map_err(to_status)
        }
        .boxed()
    }

    fn delete_all<'a>(&'a self, id: &'a AppId) -> BoxFuture<'a, Result<bool, Status>> {
        async move {
            let owner = self.owner(id.namespace(), id.name().to_owned()).await.map_err(to_status)?;
            self.storage.delete(&owner).await.map_err(write_failure).map_err(to_status)
        }
        .boxed()
    }
}

impl KeyValueApi {
    async fn execute_for(&self, owner: Owner, request: KeyValueRequest) -> Result<KeyValueResponse, Failure> {
        let KeyValueRequest { store, key, operation, runtime_config, is_node_local } = request;
        let operation = match operation {
            KeyValueOperation::ListStores => return self.list_stores(&owner, store).await,
            KeyValueOperation::ListKeys => Operation::List(()),
            KeyValueOperation::Get => Operation::Get(()),
            KeyValueOperation::Set(value) => Operation::Set(value),
            KeyValueOperation::Delete => Operation::Delete(()),
        };
        check(&store, &key, &runtime_config, is_node_local)?;
        let missing = (StatusCode::NOT_FOUND, format!("key {key:?} not found in store {store:?}"));
        let request = protocol::Request { store, key, operation: Some(operation) };
        let encoded = self.operate(owner, request.encode_to_vec().into()).await?;
        let response = protocol::Response::decode(encoded)
            .map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
        Ok(match request.operation {
            Some(Operation::List(())) => KeyValueResponse::Page(response.keys, response.next_key),
            Some(Operation::Get(())) => KeyValueResponse::Value(response.value.ok_or(missing)?),
            _ => KeyValueResponse::Written,
        })
    }

    async fn list_stores(&self, owner: &Owner, mut from: String) -> Result<KeyValueResponse, Failure> {
        let _turn = self.scans.wait(&owner.namespace).await;
        let _in_flight = self.quotas.admit(&owner.namespace, 0)?;
        let mut stores = Vec::new();
        while let Some((store, visited)) =
            self.storage.next_store(owner, &from).await.map_err(read_failure)?
        {
            self.quotas.charge_work(&owner.namespace, visited * VISITED_KEY_BYTES);
            if stores.len() == STORES_PER_PAGE {
                return Ok(KeyValueResponse::Page(stores, Some(from)));
            }
            // `0` is the character after the slash, so this skips the store's keys.
            from = format!("{store}0");
            stores.push(store);
        }
        Ok(KeyValueResponse::Page(stores, None))
    }
}

fn check(store: &str, key: &str, runtime_config: &[u8], is_local: bool) -> Result<(), Failure> {
    if !protocol::is_valid_name(store) {
        let message =
            format!("invalid store {store:?}: expected up to 128 letters, digits, '-', '_' and '.'");
        return Err((StatusCode::BAD_REQUEST, message));
    }
    if key.len() > KEY_BYTES_MAX {
        return Err((
            StatusCode::BAD_REQUEST,
            format!("invalid key: expected at most {KEY_BYTES_MAX} bytes"),
        ));
    }
    let problem = match is_cluster_store(runtime_config, store, is_local) {
        Some(true) => return Ok(()),
        Some(false) if is_local => "does not assign it to the cluster, and its pods use node-local stores",
        Some(false) => "assigns it to Redis or a volume, and this API serves only the cluster's stores",
        None => "is invalid",
    };
    Err((
        StatusCode::CONFLICT,
        format!("failed to open store {store:?}: the application's /runtime-config.toml {problem}"),
    ))
}

fn to_status((code, message): Failure) -> Status {
    match code {
        StatusCode::TOO_MANY_REQUESTS => Status::too_many_requests(message, 1),
        _ => Status::failure(
            code.as_u16(),
            &code.canonical_reason().unwrap_or_default().replace(' ', ""),
            message,
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_stores_with_other_back_ends() {
        let config = b"[key_value_store]\na = {type = 'redis', url = 'redis://a'}\nb = {type = 'spin'}";
        let code = |store| check(store, "key", config, false).err().map(|failure| failure.0.as_u16());
        assert_eq!(["a", "b", "c", "a/b"].map(code), [Some(409), None, None, Some(400)]);
    }
}
