//! The App controller: releases each App, and deletes the uploaded images that are no longer used.
//!
//! - `controller` declares the watches and builds snapshots. `inputs` reads what a new release is made of.
//! - `plan` decides what to write.
//! - `collector` deletes images. It and `inputs` reach the cluster's registry through `registry`.
//!
//! The controller acts with its own permissions. Admission of the App has checked what its author may use.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod caches;
mod collector;
mod controller;
mod inputs;
mod plan;
mod registry;

use std::time::Duration;

use coracle_apps_types::App;
use coracle_client::{Api, Informers};
use coracle_metrics::Registry;
use coracle_util::backoff::Backoff;
use coracle_util::clock::Clock;
use kube::api::ListParams;
use tokio_util::sync::CancellationToken;

/// The controller's name in `--controllers`, logs and metrics.
pub const NAME: &str = "app-controller";

/// The pause after a failed attempt to discover the API group. It doubles up to the maximum.
const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(30);

/// What the controller needs from the controller manager.
pub struct Config {
    /// A client with the controller manager's permissions.
    pub client: kube::Client,
    /// The shared informers.
    pub informers: Informers,
    /// Where the controller reports its metrics.
    pub metrics: Registry,
    /// The clock for planning.
    pub clock: Clock,
}

/// Runs the controller until `stop` is canceled. It watches only Apps until one exists, and nothing if the API server
/// does not serve them.
pub async fn run(config: Config, stop: CancellationToken) {
    if stop.run_until_cancelled(wait_until_used(&config)).await.is_none() {
        return;
    }
    let Config { client, informers, metrics, clock } = config;
    let driver = controller::driver(&client, &informers, clock).metrics(&metrics);
    let collector = stop.run_until_cancelled(collector::run(client, informers));
    tokio::join!(driver.run(stop.clone()), collector);
}

async fn wait_until_used(config: &Config) {
    let apps = Api::<App>::all(config.client.clone());
    let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
    while let Err(error) = apps.list_metadata(&ListParams::default().limit(1)).await {
        if matches!(&error, kube::Error::Api(status) if status.code == 404) {
            return std::future::pending().await;
        }
        tracing::debug!(%error, "failed to list Apps, retrying");
        backoff.sleep().await;
    }
    if config.informers.get::<App>().subscribe().next().await.is_none() {
        std::future::pending().await
    }
}
