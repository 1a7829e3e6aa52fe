//! The cluster's [restores](coracle_objects::restore): their record in the store, and the endpoint that serves it.

use std::sync::Arc;

use anyhow::Result;
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_apiserver::Extension;
use coracle_objects::restore::{PATH, Restore};
use coracle_store::{KeyRange, Kv, Op, PutRequest, RangeRequest, TxnRequest};
use futures::future::BoxFuture;
use http::{Method, StatusCode};
use serde_json::{Value, json};

const KEY: &str = "/coracle/restores";
/// Restores that are remembered, for devices that are offline during several. The oldest is dropped.
const RESTORES_MAX: usize = 16;

/// The record of restores.
pub struct Restores(pub Arc<dyn Kv>);

impl Restores {
    /// Returns the restores, oldest first.
    ///
    /// # Errors
    /// If the store fails.
    pub async fn list(&self) -> Result<Vec<Restore>> {
        let response = self.0.range(RangeRequest::new(KeyRange::Key(KEY.into()))).await?;
        let Some(entry) = response.kvs.first() else { return Ok(Vec::new()) };
        Ok(serde_json::from_slice(&entry.value)?)
    }

    /// Adds a restore. Call it before any node can connect.
    ///
    /// # Errors
    /// If the store fails.
    pub async fn add(&self, restore: Restore) -> Result<()> {
        let mut restores = self.list().await?;
        restores.push(restore);
        restores.drain(..restores.len().saturating_sub(RESTORES_MAX));

        // Servers that share an external etcd can overwrite each other, but they record the same restore.
        let put = Op::Put(PutRequest::new(KEY.to_owned(), serde_json::to_string(&restores)?));
        self.0.txn(TxnRequest { compare: Vec::new(), success: vec![put], failure: Vec::new() }).await?;
        Ok(())
    }
}

impl Extension for Restores {
    fn path(&self) -> &str {
        PATH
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
            let restores = self.list().await.map_err(|error| Status::internal(format!("{error:#}")))?;
            Ok((StatusCode::OK, json!(restores)))
        })
    }
}
