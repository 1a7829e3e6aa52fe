//! Watches NetworkPolicies and, only once a policy exists, all the pods and namespaces that they may select.
//!
//! An autonomous node watches only its own pods and the peers that their policies can select. If it knows few
//! nodes, it watches only the peers on those, because it exchanges no traffic with others.
//!
//! Only the pod fields that policies need are cached, since there may be very many pods. The rules are
//! computed in `coracle_routing::networkpolicy`.

use std::borrow::Cow;
use std::collections::HashSet;
use std::net::IpAddr;
use std::time::Duration;

use coracle_client::events::{Recorder, Type};
use coracle_client::{Delta, Informer, Informers, Selection, Selections, Subscription};
use coracle_json::{self as json, FromJson};
use coracle_objects::object;
use coracle_routing::local::PolicyInputs;
use coracle_routing::networkpolicy;
use coracle_routing::networkpolicy::{PeerScope, Rules, peer_scopes, rules};
use k8s_openapi::api::core::v1::{Namespace, Pod};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Resource;
use kube::core::NamespaceResourceScope;
use tracing::warn;

use crate::NodeDirectory;

/// How long routing waits for policies, pods and namespaces to sync. The proxy may not be authorized to read
/// them, and Services must work regardless. Until they sync, the network keeps its current rules.
const SYNC_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum watches for peers on particular nodes. Beyond that, a device watches the peers on all nodes.
const NODE_WATCHES_MAX: usize = 48;

/// The informers from which policy rules are computed.
pub(crate) struct Policies {
    informers: Informers,
    policies: Informer<NetworkPolicy>,
    changes: Subscription<NetworkPolicy>,
    /// `None` until there is a policy.
    members: Option<Members>,
    /// Whether the last wait for the informers timed out.
    timed_out: bool,
    /// The node's name, if it watches only the pods that it needs.
    device: Option<String>,
    /// The nodes that a device knows.
    directory: Option<NodeDirectory>,
}

/// The pods and namespaces that selectors may match.
struct Members {
    pods: Informer<PolicyPod>,
    /// On a device, decides what `pods` holds.
    selections: Option<Selections>,
    pod_changes: Subscription<PolicyPod>,
    namespaces: Informer<Namespace>,
    namespace_changes: Subscription<Namespace>,
}

impl Policies {
    pub(crate) fn new(informers: &Informers) -> Self {
        let policies: Informer<NetworkPolicy> = informers.get();
        let changes = policies.subscribe();
        Self {
            informers: informers.clone(),
            policies,
            changes,
            members: None,
            timed_out: false,
            device: None,
            directory: None,
        }
    }

    /// With a node name, watches only the pods that the rules of that node depend on.
    pub(crate) fn for_device(self, device: Option<String>, directory: Option<NodeDirectory>) -> Self {
        Self { device, directory, ..self }
    }

    /// Waits for the informers to sync, with a timeout.
    pub(crate) async fn ready(&mut self) {
        let timeout = if self.timed_out { Duration::ZERO } else { SYNC_TIMEOUT };
        let is_late = tokio::time::timeout(timeout, self.synced()).await.is_err();
        if is_late && !self.timed_out {
            warn!("timed out syncing NetworkPolicies, pods or namespaces; new policies are not enforced yet");
        }
        self.timed_out = is_late;
    }

    async fn synced(&mut self) {
        self.policies.synced().await;
        if self.members.is_none() && !self.policies.is_empty() {
            self.members = Some(Members::new(&self.informers, self.device.as_deref()));
        }
        if let Some(members) = &self.members {
            tokio::join!(members.pods.synced(), members.namespaces.synced());
            if let Some((selections, node)) = members.selections.as_ref().zip(self.device.as_deref()) {
                let wanted = members.needed_by(node, &self.policies, self.known_nodes().as_deref());
                // Waits only once for each change, since the device may be offline. Missing peers are denied meanwhile.
                if selections.set(wanted.clone()) {
                    while !wanted.iter().all(|selection| selections.has_synced(selection)) {
                        selections.listed().await;
                    }
                }
            }
        }
    }

    fn known_nodes(&self) -> Option<Vec<String>> {
        let nodes = self.directory.as_ref()?.borrow();
        Some(nodes.as_ref()?.iter().map(|node| node.name.clone()).collect())
    }

    /// The rules for a node's pods; `None` until the informers have synced. If `name_server` is given,
    /// selectors match the cluster's DNS server at that address. Also returns the rules' inputs on request.
    pub(crate) fn rules(
        &self,
        node: &str,
        name_server: Option<IpAddr>,
        with_inputs: bool,
    ) -> Option<(Rules, Option<PolicyInputs>)> {
        if !self.policies.has_synced() {
            return None;
        }
        let policies = self.policies.list();
        if policies.is_empty() {
            return Some((Rules::default(), None));
        }
        // The first policy may have just arrived; its change event is still pending.
        let members = self.members.as_ref().filter(|members| members.has_synced())?;
        let pods = members.pods.list();
        let name_server = name_server.map(networkpolicy::Pod::name_server);
        let pods: Vec<&networkpolicy::Pod> =
            pods.iter().map(|member| &member.pod).chain(&name_server).collect();
        let namespaces = members.namespaces.list();
        let rules = rules(&policies, &namespaces, &pods, node);
        let inputs = with_inputs.then(|| PolicyInputs::new(&policies, &namespaces, &pods, node, &rules));
        Some((rules, inputs))
    }

    /// Records an event on each policy that `rules` enforce only in part. The recorder limits repetitions.
    pub(crate) fn report_truncated(&self, rules: Option<&Rules>, recorder: &Recorder) {
        let truncated = rules.iter().flat_map(|rules| &rules.truncated);
        for policy in truncated.filter_map(|(namespace, name)| self.policies.get(Some(namespace), name)) {
            let message = "The policy has too many rules for the pods that it selects; some allow no traffic";
            recorder.event(
                &coracle_objects::object::reference(&*policy),
                Type::Warning,
                "PolicyTooLarge",
                message,
            );
        }
    }

    /// Waits for a relevant change or a late sync, then drains all pending changes. `None` once the informers
    /// have stopped. Cancel safe.
    pub(crate) async fn next(&mut self) -> Option<()> {
        loop {
            let is_synced = self.policies.has_synced();
            let matters = match &mut self.members {
                None => tokio::select! {
                    change = self.changes.next() => change.map(|_| true),
                    () = self.policies.synced(), if !is_synced => Some(true),
                },
                Some(members) => tokio::select! {
                    change = self.changes.next() => change.map(|_| true),
                    matters = members.next() => matters.map(|matters| matters && !self.policies.is_empty()),
                },
            };
            if matters? {
                self.drain();
                return Some(());
            }
        }
    }

    fn drain(&mut self) {
        while self.changes.try_next().is_some() {}
        if let Some(members) = &mut self.members {
            while members.pod_changes.try_next().is_some() {}
            while members.namespace_changes.try_next().is_some() {}
        }
    }
}

impl Members {
    fn new(informers: &Informers, device: Option<&str>) -> Self {
        let (pods, selections) = match device {
            Some(node) => {
                let (pods, selections) = informers.get_union::<PolicyPod>();
                selections.set(HashSet::from([pods_of(node)]));
                (pods, Some(selections))
            }
            None => (informers.get::<PolicyPod>(), None),
        };
        let namespaces = informers.get::<Namespace>();
        let pod_changes = pods.subscribe();
        let namespace_changes = namespaces.subscribe();
        Self { pods, selections, pod_changes, namespaces, namespace_changes }
    }

    /// The pods of a node, and their possible peers.
    fn needed_by(
        &self,
        node: &str,
        policies: &Informer<NetworkPolicy>,
        known_nodes: Option<&[String]>,
    ) -> HashSet<Selection> {
        let all = self.namespaces.list();
        let namespaces: Vec<_> = all
            .iter()
            .map(|namespace| (object::name(&namespace.metadata), namespace.metadata.labels.as_ref()))
            .collect();
        let mut peers = HashSet::new();
        for member in self.pods.list().iter().filter(|member| member.pod.node == node) {
            for policy in policies.list_in(&member.pod.namespace) {
                peers.extend(peer_scopes(&policy, &member.pod.labels, &namespaces).into_iter().map(pods_in));
            }
        }
        selections(node, peers, known_nodes)
    }

    fn has_synced(&self) -> bool {
        self.pods.has_synced() && self.namespaces.has_synced()
    }

    /// Waits for the next change and returns whether it is relevant. Completing the initial sync is.
    async fn next(&mut self) -> Option<bool> {
        let is_synced = self.has_synced();
        let pods = &self.pods;
        let namespaces = &self.namespaces;
        let read = async {
            pods.synced().await;
            namespaces.synced().await;
        };
        tokio::select! {
            change = self.pod_changes.next() => change.as_ref().map(is_relevant),
            change = self.namespace_changes.next() => change.map(|_| true),
            () = read, if !is_synced => Some(true),
        }
    }
}

/// The pods of `node`, and its `peers` on the other nodes that it knows.
fn selections(node: &str, peers: HashSet<Selection>, known_nodes: Option<&[String]>) -> HashSet<Selection> {
    let mut wanted = HashSet::from([pods_of(node)]);
    match known_nodes {
        Some(nodes) if nodes.len() * peers.len() <= NODE_WATCHES_MAX => {
            for other in nodes.iter().filter(|other| other.as_str() != node) {
                let on_node = |peer: &Selection| Selection { fields: pods_of(other).fields, ..peer.clone() };
                wanted.extend(peers.iter().map(on_node));
            }
        }
        _ => wanted.extend(peers),
    }
    wanted
}

fn pods_of(node: &str) -> Selection {
    Selection { fields: Some(format!("spec.nodeName={node}")), ..Selection::default() }
}

fn pods_in(PeerScope { namespace, labels }: PeerScope) -> Selection {
    let labels: Vec<String> = labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    Selection { namespace, labels: (!labels.is_empty()).then(|| labels.join(",")), fields: None }
}

/// Most pod updates change only container statuses, which policies ignore.
fn is_relevant(change: &Delta<PolicyPod>) -> bool {
    match change {
        Delta::Updated { old, new } => old.pod != new.pod,
        Delta::Added(_) | Delta::Deleted(_) => true,
    }
}

/// A pod reduced to the fields that policies use.
#[derive(Clone, Debug)]
struct PolicyPod {
    /// Only the fields by which an informer identifies objects and versions.
    metadata: ObjectMeta,
    pod: networkpolicy::Pod,
}

impl FromJson for PolicyPod {
    fn from_json(text: &str) -> json::Result<Self> {
        Pod::from_json(text).map(Self::from)
    }
}

impl From<Pod> for PolicyPod {
    fn from(pod: Pod) -> Self {
        let facts = networkpolicy::Pod::from(&pod);
        let ObjectMeta { name, namespace, uid, resource_version, .. } = pod.metadata;
        let metadata = ObjectMeta { name, namespace, uid, resource_version, ..ObjectMeta::default() };
        Self { metadata, pod: facts }
    }
}

impl Resource for PolicyPod {
    type DynamicType = ();
    type Scope = NamespaceResourceScope;

    fn kind(_: &()) -> Cow<'_, str> {
        Pod::kind(&())
    }

    fn group(_: &()) -> Cow<'_, str> {
        Pod::group(&())
    }

    fn version(_: &()) -> Cow<'_, str> {
        Pod::version(&())
    }

    fn plural(_: &()) -> Cow<'_, str> {
        Pod::plural(&())
    }

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn watches_peers_only_on_a_few_known_nodes() {
        let peer = Selection { namespace: Some("a".to_owned()), ..Selection::default() };
        let on_other = Selection { fields: Some("spec.nodeName=1".to_owned()), ..peer.clone() };
        for (count, expected) in [(1, None), (2, Some(on_other)), (NODE_WATCHES_MAX + 1, Some(peer.clone()))]
        {
            let nodes: Vec<String> = (0..count).map(|index| index.to_string()).collect();
            let wanted = selections("0", HashSet::from([peer.clone()]), Some(nodes.as_slice()));
            assert_eq!(wanted, expected.into_iter().chain([pods_of("0")]).collect::<HashSet<_>>(), "{count}");
        }
    }

    #[test]
    fn ignores_container_status_changes() {
        let read = |version: &str, app: &str| -> Arc<PolicyPod> {
            let text = format!(
                r#"{{"metadata": {{"name": "a", "uid": "u", "resourceVersion": "{version}", "labels": {{"app": "{app}"}}}},
                "status": {{"phase": "Running", "startTime": "2026-01-01T00:00:0{version}Z"}}}}"#
            );
            Arc::new(PolicyPod::from_json(&text).unwrap())
        };
        let one = read("1", "a");
        let same = read("2", "a");
        let other = read("3", "b");
        assert_eq!(same.metadata.resource_version.as_deref(), Some("2"));
        assert!(!is_relevant(&Delta::Updated { old: Arc::clone(&one), new: same }));
        assert!(is_relevant(&Delta::Updated { old: one, new: other }));
    }
}
