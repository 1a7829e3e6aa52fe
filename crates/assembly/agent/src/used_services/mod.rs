//! Limits an autonomous node's Services, EndpointSlices and known devices to those that it uses.
//!
//! Owns `used-services.json`. Without that file, the first sync after a restart would remove endpoints from the saved
//! routes that the node needs during the next outage.

mod endpoints;
mod preload;
mod references;
mod routes;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use coracle_client::{Api, Informer, Informers, ObjectKey, Selection, Selections};
use coracle_kubelet::NodeInformers;
use coracle_objects::autonomy::is_autonomous;
use coracle_objects::object;
use coracle_pod_network::{Fabric, ServiceKey, ServiceRef, ServiceUsage};
use coracle_routing::services::{SERVICE_NAME, slice_index_keys};
use coracle_uplink::{Interest, Uplink};
use coracle_util::backoff::Backoff;
use coracle_util::checkpoint::Checkpoint;
use futures::stream::{self, BoxStream, StreamExt as _};
use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Namespace, Node, Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::ListParams;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::endpoints::Sample;

/// A Service that does not exist is forgotten after this long without a client. Until then, its clients fail without
/// a request to the server. One that exists is never forgotten, because a single connection can last for months.
const MISSING_MAX: Duration = Duration::from_secs(3600);
/// How often that is checked while nothing changes.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(3600);
/// Maximum nodes that are loaded in advance because they have endpoints. Others are loaded on first use.
const ENDPOINT_NODES_MAX: usize = 128;
/// Initial and maximum back-off after a failed request.
const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(10);

/// Selects the Services and EndpointSlices of the kubelet, the proxy and the gateway.
pub(crate) struct UsedServices {
    /// Shared with the kubelet, so that each pod and Service crosses the link once.
    pub(crate) kubelet_informers: NodeInformers,
    /// The nodes that this one needs from the directory.
    pub(crate) interest: watch::Sender<Interest>,
    node_name: String,
    services: Informer<Service>,
    endpoint_slices: Informer<EndpointSlice>,
    pods: Informer<Pod>,
    proxy: Informers,
    namespaces: Informer<Namespace>,
    definitions: Selections,
    slices: Selections,
    range: IpNet,
    usage: Arc<ServiceUsage>,
    checkpoint: Checkpoint,
}

impl UsedServices {
    /// Must be called before the first use of `proxy`. `dir` is the node's state directory, and `range` has the
    /// cluster IPs.
    pub(crate) fn new(
        name: &str,
        dir: &Path,
        range: IpNet,
        node: &Informers,
        proxy: &Informers,
        uplink: Uplink,
    ) -> Self {
        let checkpoint = Checkpoint::new(dir.join("used-services.json"));
        let saved: Option<BTreeSet<ServiceKey>> = checkpoint.load(|bytes| serde_json::from_slice(bytes).ok());
        let usage =
            ServiceUsage::new(saved.unwrap_or_default(), range, Box::new(move || uplink.server().is_some()));
        let (services, definitions) = proxy.get_union::<Service>();
        proxy.replace(services);
        let kubelet_informers = NodeInformers::with_services(node, name, proxy.get());
        let (slices, selections) = proxy.get_union::<EndpointSlice>();
        proxy.replace(slices);
        Self {
            interest: watch::Sender::new(Interest::Only(BTreeSet::from([name.to_owned()]))),
            node_name: name.to_owned(),
            services: proxy.get(),
            endpoint_slices: proxy.get(),
            pods: kubelet_informers.pods(),
            kubelet_informers,
            proxy: proxy.clone(),
            namespaces: proxy.get(),
            definitions,
            slices: selections,
            range,
            usage: Arc::new(usage),
            checkpoint,
        }
    }

    /// Follows the clients of `fabric` until `stop`, and the routes too if the node `has_gateway`.
    pub(crate) fn start(
        self,
        fabric: &Fabric,
        client: kube::Client,
        has_gateway: bool,
        stop: CancellationToken,
    ) {
        let routes = if has_gateway {
            routes::backends(client.clone(), self.proxy.clone())
        } else {
            stream::iter([Vec::new()]).chain(stream::pending()).boxed()
        };
        fabric.track_usage(Arc::clone(&self.usage));
        self.endpoint_slices.add_index(SERVICE_NAME, slice_index_keys);
        let fabric = fabric.clone();
        tokio::spawn(stop.run_until_cancelled_owned(async move {
            tokio::join!(self.follow(&fabric, client, routes), self.checkpoint.save_loop());
        }));
    }

    /// Returns when an informer has ended.
    async fn follow(
        &self,
        fabric: &Fabric,
        client: kube::Client,
        mut routes: BoxStream<'static, Vec<Selection>>,
    ) {
        // The first selections must be complete, because their result replaces the saved routes.
        let own_node = self.proxy.get::<Node>();
        tokio::join!(self.namespaces.synced(), self.pods.synced(), own_node.synced());
        if !supports_audience(client).await {
            routes = stream::iter([vec![Selection::default()]]).chain(stream::pending()).boxed();
        }
        let Some(mut backends) = routes.next().await else { return };
        let mut namespaces = self.namespaces.subscribe();
        let mut services = self.services.subscribe();
        let mut pods = self.pods.subscribe();
        let mut slices = self.endpoint_slices.subscribe();
        let mut route_changes = fabric.route_changes();
        let mut samples = BTreeMap::new();
        loop {
            while services.try_next().is_some()
                || pods.try_next().is_some()
                || namespaces.try_next().is_some()
                || slices.try_next().is_some()
            {}
            // Without the label, the proxy takes even local endpoints from EndpointSlices.
            let uses_kubelet = own_node.get(None, &self.node_name).is_some_and(|node| is_autonomous(&node));
            self.update(fabric, uses_kubelet, &backends, &mut samples);
            self.update_interest();
            tokio::select! {
                change = services.next() => if change.is_none() { return },
                change = pods.next() => if change.is_none() { return },
                change = namespaces.next() => if change.is_none() { return },
                change = slices.next() => if change.is_none() { return },
                Ok(()) = route_changes.changed() => {}
                change = routes.next() => match change {
                    Some(changed) => backends = changed,
                    None => return,
                },
                () = self.definitions.listed() => {}
                () = self.usage.added() => {}
                () = self.slices.listed() => {}
                () = tokio::time::sleep(EXPIRY_INTERVAL) => {}
            }
        }
    }

    /// `samples` outlasts the use of a Service, so that the next use need not list all of its slices.
    fn update(
        &self,
        fabric: &Fabric,
        uses_kubelet: bool,
        backends: &[Selection],
        samples: &mut BTreeMap<ServiceKey, Sample>,
    ) {
        let is_partial = |service: &Service| {
            uses_kubelet && endpoints::is_load_balanced(service) && !preload::is_always_watched(service)
        };
        let services = self.services.list();
        let mut local = BTreeSet::new();
        for service in &services {
            let ObjectKey { namespace, name } = ObjectKey::of(&**service);
            if is_partial(service)
                && (endpoints::has_local_policy(service) || fabric.has_local_endpoints(&namespace, &name))
            {
                local.insert((namespace, name));
            }
        }
        self.usage.set_local(local);

        let mut wanted = self.usage.retain(&|(namespace, name), unused| {
            let exists = self.services.get(Some(namespace.as_str()), name).is_some();
            !self.services.has_synced() || exists || unused < MISSING_MAX
        });
        // Strings always serialize.
        self.checkpoint.update(serde_json::to_vec(&wanted).unwrap_or_default());
        let pods = self.pods.list();
        let mut more = self.resolve_requests();
        let referenced = self.referenced_by(&pods);
        more.extend(referenced.iter().map(preload::requested));
        more.extend_from_slice(backends);
        more.extend(wanted.iter().map(|(namespace, name)| preload::named(namespace, name)));
        self.definitions.set(preload::definitions(&pods, more));
        if !self.services.has_synced() {
            return;
        }
        for service in self.services.list() {
            let is_never_remote = is_partial(&service) && endpoints::has_local_policy(&service);
            let is_selected = preload::is_prefetched(&service, &pods, &referenced);
            if preload::is_always_watched(&service) || (is_selected && !is_never_remote) {
                let ObjectKey { namespace, name } = ObjectKey::of(&*service);
                wanted.insert((namespace, name));
            }
        }

        samples.retain(|(namespace, name), _| self.services.get(Some(namespace.as_str()), name).is_some());
        let mut selections = HashSet::new();
        let mut loaded = BTreeSet::new();
        for key in wanted {
            let needed = match self.services.get(Some(key.0.as_str()), &key.1) {
                Some(service) if is_partial(&service) => self.sample_of(&service, &key, samples),
                _ => vec![slices_of(&key)],
            };
            if needed.iter().all(|selection| self.slices.has_synced(selection)) {
                loaded.insert(key);
            }
            selections.extend(needed);
        }
        self.slices.set(selections);
        self.usage.set_loaded(loaded);
    }

    /// Selects a few slices of a large Service, preferably the same as before, and all slices of any other.
    fn sample_of(
        &self,
        service: &Service,
        key: &ServiceKey,
        samples: &mut BTreeMap<ServiceKey, Sample>,
    ) -> Vec<Selection> {
        let (namespace, name) = key;
        let slices = || self.endpoint_slices.by_index(SERVICE_NAME, &format!("{namespace}/{name}"));
        let select = |sample: &Sample| -> Vec<Selection> {
            sample.names.iter().map(|slice| preload::named(namespace, slice)).collect()
        };
        if let Some(sample) = samples.get(key) {
            let selections = select(sample);
            let is_loading = !selections.iter().all(|selection| self.slices.has_synced(selection));
            if is_loading || sample.is_sufficient(service, &slices()) {
                return selections;
            }
        }

        samples.remove(key);
        let all = slices_of(key);
        if self.slices.has_synced(&all)
            && let Some(sample) = Sample::choose(service, &slices(), &self.node_name)
        {
            let selections = select(&sample);
            samples.insert(key.clone(), sample);
            return selections;
        }
        vec![all]
    }

    /// Requests the nodes in use, and those that have endpoints, whose first use may come during an outage.
    fn update_interest(&self) {
        let interest = match self.usage.nodes() {
            Some(mut nodes) => {
                let slices = self.endpoint_slices.list();
                let endpoints = slices.iter().flat_map(|slice| slice.endpoints.iter().flatten());
                let hosts: BTreeSet<&String> =
                    endpoints.filter_map(|endpoint| endpoint.node_name.as_ref()).collect();
                nodes.extend(hosts.into_iter().take(ENDPOINT_NODES_MAX).cloned());
                nodes.insert(self.node_name.clone());
                Interest::Only(nodes)
            }
            None => Interest::All,
        };
        if *self.interest.borrow() != interest {
            self.interest.send_replace(interest);
        }
    }

    fn referenced_by(&self, pods: &[Arc<Pod>]) -> BTreeSet<ServiceRef> {
        let is_namespace = |name: &str| self.namespaces.get(None, name).is_some();
        let active = pods.iter().filter(|pod| !object::is_finished(pod));
        active.flat_map(|pod| references::of(pod, self.range, &is_namespace)).collect()
    }

    /// Reports which of the unknown Services that clients have requested exist, and returns their selections.
    fn resolve_requests(&self) -> Vec<Selection> {
        let mut selections = Vec::new();
        for service in self.usage.requested(MISSING_MAX) {
            let selection = preload::requested(&service);
            // Search domains turn `example.com` into a Service in the namespace `com`.
            if selection
                .namespace
                .as_ref()
                .is_some_and(|namespace| self.namespaces.get(None, namespace).is_none())
            {
                self.usage.resolve(&service, false);
                continue;
            }
            if self.services.has_synced() && self.definitions.has_synced(&selection) {
                self.usage.resolve(&service, self.exists(&service));
            }
            selections.push(selection);
        }
        selections
    }

    fn exists(&self, service: &ServiceRef) -> bool {
        match service {
            ServiceRef::Name((namespace, name)) => {
                self.services.get(Some(namespace.as_str()), name).is_some()
            }
            ServiceRef::Address(address) => {
                let address = Some(address.to_string());
                self.services
                    .list()
                    .iter()
                    .any(|service| service.spec.as_ref().is_some_and(|spec| spec.cluster_ip == address))
            }
        }
    }
}

/// Whether the API server has the audience field. That of another distribution rejects it.
async fn supports_audience(client: kube::Client) -> bool {
    let api = Api::<Service>::namespaced(client, "default");
    let params = ListParams::default().fields(&format!("{}=none", preload::AUDIENCE));
    let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
    loop {
        match api.list(&params).await {
            Ok(_) => return true,
            Err(kube::Error::Api(status)) if status.code == 400 => return false,
            Err(error) => tracing::debug!(%error, "failed to list Services, retrying"),
        }
        backoff.sleep().await;
    }
}

fn slices_of((namespace, name): &ServiceKey) -> Selection {
    Selection {
        namespace: Some(namespace.clone()),
        labels: Some(format!("{SERVICE_NAME}={name}")),
        fields: None,
    }
}
