//! The App controller: releases each App, and deletes the uploaded images that are no longer used.
//!
//! - `controller` declares the watches and builds snapshots. `inputs` reads what a new release is made of.
//! - `run_events` follows the Runs, of which an App can have very many.
//! - `plan` decides what to write.
//! - `expiry` deletes previews.
//! - `collector` deletes images. It and `inputs` reach the cluster's registry through `registry`.
//! - `image_uses` lists the images of workloads, also for the registry's garbage collection.
//!
//! The controller acts with its own permissions. Admission of the App has checked what its author may use.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod caches;
mod collector;
mod controller;
mod expiry;
mod image_uses;
mod inputs;
mod plan;
mod registry;
mod run_events;

use std::time::Duration;

use coracle_apps_types::{App, Run};
use coracle_client::{Api, Informers};
use coracle_host_ownership::index::ClaimIndex;
use coracle_metrics::Registry;
use coracle_util::backoff::Backoff;
use coracle_util::clock::Clock;
use futures::stream::BoxStream;
use kube::api::ListParams;
use tokio_util::sync::CancellationToken;

pub use self::image_uses::images_in_use;
pub use self::inputs::image_traits;
pub use self::plan::certificate_secret;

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
    /// The hosts that the Gateway API's objects claim, whenever they may have changed. It is polled once Apps are used.
    pub route_claims: BoxStream<'static, ClaimIndex>,
    /// Where the controller reports its metrics.
    pub metrics: Registry,
    /// The clock for planning.
    pub clock: Clock,
}

/// Runs the controller until `stop` is canceled. It watches only Apps and Runs until one exists, and nothing if the API
/// server does not serve Apps.
pub async fn run(config: Config, stop: CancellationToken) {
    let Config { client, informers, route_claims, metrics, clock } = config;
    if stop.run_until_cancelled(wait_until_used(&client, &informers)).await.is_none() {
        return;
    }
    let claims = controller::RouteClaims::default();
    let driver = controller::driver(&client, &informers, claims.clone(), clock.clone()).metrics(&metrics);
    let claims = stop.run_until_cancelled(claims.follow(route_claims, informers.get(), driver.queue()));
    let expiry = stop.run_until_cancelled(expiry::run(client.clone(), informers.get(), clock));
    let collector = stop.run_until_cancelled(collector::run(client, informers));
    tokio::join!(driver.run(stop.clone()), claims, expiry, collector);
}

async fn wait_until_used(client: &kube::Client, informers: &Informers) {
    let apps = Api::<App>::all(client.clone());
    let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
    while let Err(error) = apps.list_metadata(&ListParams::default().limit(1)).await {
        if matches!(&error, kube::Error::Api(status) if status.code == 404) {
            return std::future::pending().await;
        }
        tracing::debug!(%error, "failed to list Apps, retrying");
        backoff.sleep().await;
    }
    let mut apps = informers.get::<App>().subscribe();
    // The image of a run has to be collected, even if there is no App.
    let mut runs = informers.get::<Run>().subscribe();
    tokio::select! {
        Some(_) = apps.next() => {}
        Some(_) = runs.next() => {}
        else => std::future::pending::<()>().await,
    }
}
