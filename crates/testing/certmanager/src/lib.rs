//! A stand-in for [cert-manager](https://cert-manager.io) in test clusters. It implements the part that operators
//! and charts need for their webhooks: self-signed and CA issuers, Certificates, and CA injection.
//!
//! | module | part |
//! |---|---|
//! | `definitions` | the CustomResourceDefinitions |
//! | `issuers`, `certificates`, `injector` | the three controllers |
//! | `request` | what a Certificate's spec asks for |
//! | `signing`, `keys` | X.509 certificates and their private keys |
//! | `objects` | the watched objects, and their `Ready` condition |
//!
//! All state is in the API. Certificates follow the system clock, as the TLS clients that verify them do.
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod certificates;
mod definitions;
mod injector;
mod issuers;
mod keys;
mod objects;
mod request;
mod signing;

use coracle_client::Informers;
pub use definitions::{InstallError, install};
use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;

use crate::objects::Caches;

/// The source of events, and the field manager.
const COMPONENT: &str = "coracle-cert-manager";

/// The controllers.
pub struct Service {
    client: kube::Client,
    informers: Informers,
    cluster_ca_pem: String,
}

impl Service {
    /// Nothing is watched before [`Self::run`]. `cluster_ca_pem` is what `inject-apiserver-ca` injects.
    #[must_use]
    pub fn new(client: kube::Client, informers: Informers, cluster_ca_pem: String) -> Self {
        Self { client, informers, cluster_ca_pem }
    }

    /// Runs the controllers until `shutdown`. Call [`install`] first.
    pub fn run(self, shutdown: CancellationToken) -> BoxFuture<'static, ()> {
        Box::pin(self.run_inner(shutdown))
    }

    async fn run_inner(self, shutdown: CancellationToken) {
        let caches = Caches::new(&self.client, &self.informers, &shutdown);
        tokio::join!(
            issuers::driver(&self.client, &caches).run(shutdown.clone()),
            certificates::driver(&self.client, &caches).run(shutdown.clone()),
            injector::driver(&self.client, &caches, self.cluster_ca_pem, &shutdown).run(shutdown.clone()),
        );
    }
}
