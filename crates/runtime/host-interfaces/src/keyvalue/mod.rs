//! Key-value stores: `wasi:keyvalue` and Spin's interfaces.
//!
//! | name | store |
//! |---|---|
//! | in the runtime configuration | the configured back end |
//! | empty | the same as `default`; wasmCloud's components use it |
//! | an absolute path | that directory in the container |
//! | any other | in the [`cluster`], or on the node if the pod selects that; shared by the application's pods |

mod bucket;
pub mod cluster;
mod redis;
mod spin_v2;
mod spin_v3;
mod store;
mod wasi_draft;
mod wasi_draft2;

use std::collections::HashMap;
use std::sync::Arc;

use coracle_keyvalue_protocol::is_valid_name;
use coracle_spin::runtime_config::StoreConfig;
use parking_lot::Mutex;
use wasmtime::component::Linker;

pub use self::store::{Error, KeyPage, Store};
use crate::{CapabilitiesView, Context, config};

/// The configured stores that a container has opened, which share their connections.
#[derive(Default)]
struct Stores(Mutex<HashMap<String, Arc<dyn Store>>>);

pub(crate) fn add_to_linker<T: CapabilitiesView>(linker: &mut Linker<T>) -> wasmtime::Result<()> {
    wasi_draft::add_to_linker(linker)?;
    wasi_draft2::add_to_linker(linker)?;
    spin_v2::add_to_linker(linker)?;
    if linker.engine().get_concurrency_support() {
        spin_v3::add_to_linker(linker)?;
    }
    Ok(())
}

/// Finds the back end of a store.
async fn open_store(context: &Context, name: &str) -> Result<Arc<dyn Store>, Error> {
    let container = &context.container;
    let stores = &context.config().await.map_err(Error::other)?.key_value_store;
    match &config::entry(stores.get(name)).map_err(Error::other)? {
        None if name.starts_with('/') => container.open_directory_store(name).await,
        None if !is_valid_name(name) => Err(Error::NoSuchStore),
        // Spin's store without a path is temporary. The cluster's is a superset that also works with replicas.
        None | Some(StoreConfig::Spin { path: None }) => container.open_default_store(name).await,
        Some(StoreConfig::Cluster {}) => container.open_cluster_store(name),
        Some(StoreConfig::Volume { path } | StoreConfig::Spin { path: Some(path) }) => {
            if !path.starts_with('/') {
                return Err(Error::other(format!(
                    "invalid path {path:?} of store {name:?}: expected an absolute path"
                )));
            }
            container.open_directory_store(path).await
        }
        Some(StoreConfig::Redis { url }) => {
            let opened = context.state::<Stores>();
            let mut stores = opened.0.lock();
            if let Some(store) = stores.get(name) {
                return Ok(Arc::clone(store));
            }
            let store: Arc<dyn Store> = Arc::new(self::redis::RedisStore::new(Arc::clone(container), url)?);
            stores.insert(name.to_owned(), Arc::clone(&store));
            Ok(store)
        }
    }
}
