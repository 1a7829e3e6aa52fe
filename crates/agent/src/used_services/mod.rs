//! Limits an autonomous node's EndpointSlices to those of the Services that it uses.
//!
//! Owns `used-services.json`. Without that file, the first sync after a restart would remove endpoints from the saved
//! routes that the node needs during the next outage.

mod plan;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use coracle_client::{Informer, Informers, ObjectKey, Selection, Selections};
use coracle_kubelet::NodeInformers;
use coracle_network::{Fabric, ServiceKey, ServiceUsage};
use coracle_routing::services::SERVICE_NAME;
use coracle_uplink::Uplink;
use coracle_util::checkpoint::Checkpoint;
use k8s_openapi::api::core::v1::{Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use tokio_util::sync::CancellationToken;

/// A Service is forgotten after this long without a new client. Weekly jobs keep theirs.
const UNUSED_MAX: Duration = Duration::from_secs(8 * 24 * 3600);
/// How often that is checked while nothing changes.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(3600);

/// Selects the EndpointSlices of the proxy and the gateway.
pub(crate) struct UsedServices {
    /// Shared with the kubelet, so that each pod and Service crosses the link once.
    pub(crate) kubelet_informers: NodeInformers,
    services: Informer<Service>,
    pods: Informer<Pod>,
    slices: Selections,
    usage: Arc<ServiceUsage>,
    checkpoint: Checkpoint,
}

impl UsedServices {
    /// Must be called before the first use of the EndpointSlices of `proxy`. `dir` is the node's state directory.
    pub(crate) fn new(name: &str, dir: &Path, node: &Informers, proxy: &Informers, uplink: Uplink) -> Self {
        let checkpoint = Checkpoint::new(dir.join("used-services.json"));
        let saved: Option<BTreeSet<ServiceKey>> = checkpoint.load(|bytes| serde_json::from_slice(bytes).ok());
        let usage = ServiceUsage::new(saved.unwrap_or_default(), Box::new(move || uplink.server().is_some()));
        let kubelet_informers = NodeInformers::with_services(node, name, proxy.get());
        let (slices, selections) = proxy.get_union::<EndpointSlice>();
        proxy.replace(slices);
        Self {
            services: proxy.get(),
            pods: kubelet_informers.pods(),
            kubelet_informers,
            slices: selections,
            usage: Arc::new(usage),
            checkpoint,
        }
    }

    /// Follows the clients of `fabric` until `stop`.
    pub(crate) fn start(self, fabric: &Fabric, stop: CancellationToken) {
        fabric.track_usage(Arc::clone(&self.usage));
        tokio::spawn(stop.run_until_cancelled_owned(async move {
            tokio::join!(self.follow(), self.checkpoint.save_loop());
        }));
    }

    /// Returns when an informer has ended.
    async fn follow(&self) {
        tokio::join!(self.services.synced(), self.pods.synced());
        let (mut services, mut pods) = (self.services.subscribe(), self.pods.subscribe());
        loop {
            while services.try_next().is_some() || pods.try_next().is_some() {}
            self.update();
            tokio::select! {
                change = services.next() => if change.is_none() { return },
                change = pods.next() => if change.is_none() { return },
                () = self.usage.added() => {}
                () = self.slices.listed() => {}
                () = tokio::time::sleep(EXPIRY_INTERVAL) => {}
            }
        }
    }

    fn update(&self) {
        let mut wanted = self.usage.retain(&|(namespace, name), unused| {
            unused < UNUSED_MAX && self.services.get(Some(namespace.as_str()), name).is_some()
        });
        // Strings always serialize.
        self.checkpoint.update(serde_json::to_vec(&wanted).unwrap_or_default());
        let pods = self.pods.list();
        for service in self.services.list() {
            if plan::is_always_watched(&service, &pods) {
                let ObjectKey { namespace, name } = ObjectKey::of(&*service);
                wanted.insert((namespace, name));
            }
        }
        self.slices.set(wanted.iter().map(slices_of).collect());
        wanted.retain(|service| self.slices.has_synced(&slices_of(service)));
        self.usage.set_loaded(wanted);
    }
}

fn slices_of((namespace, name): &ServiceKey) -> Selection {
    Selection {
        namespace: Some(namespace.clone()),
        labels: Some(format!("{SERVICE_NAME}={name}")),
        fields: None,
    }
}
