//! The rules of the default cluster roles, as a text table.
//!
//! One rule per line: `verbs | groups | resources`, optionally followed by `| names`, or `verbs | paths` for
//! non-resource URLs. `core` is the core group, and the line `events` is shorthand for permission to record
//! events. Names, rules and order follow kube-apiserver's, for easy comparison. Extra permissions for
//! Coracle's components are in `system:coracle:…` roles.

use coracle_authorization::rbac::{Rule, aggregate};

/// A cluster role: name, which aggregated role it is labeled for, and its rules.
type Role = (&'static str, Option<&'static str>, &'static str);

/// What the line `events` stands for.
const EVENTS: &str = "create patch update | core events.k8s.io | events";

/// Every default cluster role but the aggregated ones and those of controllers.
pub(super) const CLUSTER_ROLES: &[Role] = &[
    ("cluster-admin", None, "* | * | *\n* | *"),
    ("system:discovery", None, DISCOVERY),
    ("system:public-info-viewer", None, "get | /healthz /livez /readyz /version /version/"),
    ("system:basic-user", None, BASIC_USER),
    ("system:coracle:server-discovery", None, "get | /coracle/v1/discovery"),
    ("system:monitoring", None, MONITORING),
    ("system:auth-delegator", None, REVIEWS),
    (
        "system:service-account-issuer-discovery",
        None,
        "get | /.well-known/openid-configuration /.well-known/openid-configuration/ /openid/v1/jwks /openid/v1/jwks/",
    ),
    (
        "system:cluster-trust-bundle-discovery",
        None,
        "get list watch | certificates.k8s.io | clustertrustbundles",
    ),
    ("system:aggregate-to-admin", Some("admin"), TO_ADMIN),
    ("system:aggregate-to-edit", Some("edit"), TO_EDIT),
    ("system:aggregate-to-view", Some("view"), TO_VIEW),
    ("system:heapster", None, HEAPSTER),
    ("system:node", None, NODE),
    ("system:node-problem-detector", None, "get | core | nodes\npatch | core | nodes/status\nevents"),
    ("system:kubelet-api-admin", None, KUBELET_API),
    (
        "system:node-bootstrapper",
        None,
        "create get list watch | certificates.k8s.io | certificatesigningrequests",
    ),
    ("system:kube-aggregator", None, "get list watch | core | endpoints services"),
    ("system:kube-dns", None, "list watch | core | endpoints services"),
    ("system:persistent-volume-provisioner", None, PROVISIONER),
    ("system:volume-scheduler", None, VOLUME_SCHEDULER),
    (
        "system:certificates.k8s.io:certificatesigningrequests:nodeclient",
        None,
        "create | certificates.k8s.io | certificatesigningrequests/nodeclient",
    ),
    (
        "system:certificates.k8s.io:certificatesigningrequests:selfnodeclient",
        None,
        "create | certificates.k8s.io | certificatesigningrequests/selfnodeclient",
    ),
    (
        "system:certificates.k8s.io:legacy-unknown-approver",
        None,
        "approve | certificates.k8s.io | signers | kubernetes.io/legacy-unknown",
    ),
    (
        "system:certificates.k8s.io:kubelet-serving-approver",
        None,
        "approve | certificates.k8s.io | signers | kubernetes.io/kubelet-serving",
    ),
    (
        "system:certificates.k8s.io:kube-apiserver-client-approver",
        None,
        "approve | certificates.k8s.io | signers | kubernetes.io/kube-apiserver-client",
    ),
    (
        "system:certificates.k8s.io:kube-apiserver-client-kubelet-approver",
        None,
        "approve | certificates.k8s.io | signers | kubernetes.io/kube-apiserver-client-kubelet",
    ),
    ("system:node-proxier", None, NODE_PROXIER),
    ("system:kube-scheduler", None, SCHEDULER),
    ("system:kube-controller-manager", None, CONTROLLER_MANAGER),
    ("system:coracle:server-joiner", None, "post | /coracle/v1/members"),
    // Granted to anonymous users: the request itself authenticates a node whose certificate has expired.
    ("system:coracle:node-returner", None, "get post | /coracle/v1/node-certificates"),
    ("system:coracle:controllers", None, CORACLE_CONTROLLERS),
    // Extends `system:node` for a node's own objects: volumes here are directories on nodes.
    (
        "system:coracle:node",
        None,
        "get list patch watch | core | persistentvolumes
        create get list watch | upgrade.coracle.dev | machineupgrades
        patch | upgrade.coracle.dev | machineupgrades/status
        get | /coracle/v1/address-ranges /coracle/v1/format /coracle/v1/restores",
    ),
    // Extends `system:node-proxier` with what a proxy needs to enforce NetworkPolicies.
    (
        "system:coracle:network-policies",
        None,
        "list watch | core | namespaces pods\nlist watch | networking.k8s.io | networkpolicies",
    ),
    // A gateway's routing configuration. It reads only the copies of Secrets in its own namespace.
    ("system:coracle:gateway", None, GATEWAY),
    // A worker's proxy impersonates `system:kube-proxy`, since a node may not read other nodes' objects.
    ("system:coracle:node-proxy", None, "impersonate | core | users | system:kube-proxy"),
    (
        "system:coracle:selfnodeserver",
        None,
        "create | certificates.k8s.io | certificatesigningrequests/selfnodeserver",
    ),
];

const GATEWAY: &str = "\
    list watch | networking.k8s.io | ingressclasses ingresses
    list watch | gateway.networking.k8s.io | backendtlspolicies gatewayclasses gateways listenersets referencegrants
    list watch | gateway.networking.k8s.io | grpcroutes httproutes tlsroutes";
const DISCOVERY: &str =
    "get | /api /api/* /apis /apis/* /healthz /livez /openapi /openapi/* /readyz /version /version/";
const BASIC_USER: &str = "\
    create | authorization.k8s.io | selfsubjectaccessreviews selfsubjectrulesreviews
    create | authentication.k8s.io | selfsubjectreviews";
const MONITORING: &str = "\
    get | /flagz /healthz /healthz/* /livez /livez/* /metrics /metrics/slis /readyz /readyz/* /statusz
    get | core | nodes/metrics";
const REVIEWS: &str = "\
    create | authentication.k8s.io | tokenreviews
    create | authorization.k8s.io | subjectaccessreviews";
const HEAPSTER: &str = "\
    get list watch | core | events namespaces nodes pods
    get list watch | extensions | deployments";
const KUBELET_API: &str = "\
    get list watch | core | nodes
    proxy | core | nodes
    * | core | nodes/log nodes/metrics nodes/proxy nodes/stats
    * | core | nodes/configz nodes/healthz nodes/pods";
const PROVISIONER: &str = "\
    create delete get list watch | core | persistentvolumes
    get list update watch | core | persistentvolumeclaims
    get list watch | storage.k8s.io | storageclasses
    watch | core | events
    events";
const VOLUME_SCHEDULER: &str = "\
    get list patch update watch | core | persistentvolumes
    get list watch | storage.k8s.io | storageclasses
    get list patch update watch | core | persistentvolumeclaims";

const TO_VIEW: &str = "\
    get list watch | core | configmaps endpoints persistentvolumeclaims persistentvolumeclaims/status pods \
        replicationcontrollers replicationcontrollers/scale serviceaccounts services services/status
    get list watch | core | bindings limitranges namespaces/status pods/log pods/status \
        replicationcontrollers/status resourcequotas resourcequotas/status
    get list watch | core events.k8s.io | events
    get list watch | core | namespaces
    get list watch | discovery.k8s.io | endpointslices
    get list watch | apps | controllerrevisions daemonsets daemonsets/status deployments deployments/scale \
        deployments/status replicasets replicasets/scale replicasets/status statefulsets statefulsets/scale \
        statefulsets/status
    get list watch | autoscaling | horizontalpodautoscalers horizontalpodautoscalers/status
    get list watch | batch | cronjobs cronjobs/status jobs jobs/status
    get list watch | extensions | daemonsets daemonsets/status deployments deployments/scale \
        deployments/status ingresses ingresses/status networkpolicies replicasets replicasets/scale \
        replicasets/status replicationcontrollers/scale
    get list watch | policy | poddisruptionbudgets poddisruptionbudgets/status
    get list watch | networking.k8s.io | ingresses ingresses/status networkpolicies
    get list watch | resource.k8s.io | resourceclaims resourceclaims/status resourceclaimtemplates";

const TO_EDIT: &str = "\
    get list watch | core | pods/attach pods/exec pods/portforward pods/proxy secrets services/proxy
    impersonate | core | serviceaccounts
    create delete deletecollection patch update | core | pods pods/attach pods/exec pods/portforward pods/proxy
    create | core | pods/eviction
    create delete deletecollection patch update | core | configmaps persistentvolumeclaims \
        replicationcontrollers replicationcontrollers/scale secrets serviceaccounts services services/proxy
    create delete deletecollection patch update | core events.k8s.io | events
    create | core | serviceaccounts/token
    create delete deletecollection patch update | apps | daemonsets deployments deployments/rollback \
        deployments/scale replicasets replicasets/scale statefulsets statefulsets/scale
    create delete deletecollection patch update | autoscaling | horizontalpodautoscalers
    create delete deletecollection patch update | batch | cronjobs jobs
    create delete deletecollection patch update | extensions | daemonsets deployments deployments/rollback \
        deployments/scale ingresses networkpolicies replicasets replicasets/scale replicationcontrollers/scale
    create delete deletecollection patch update | policy | poddisruptionbudgets
    create delete deletecollection patch update | networking.k8s.io | ingresses networkpolicies
    create delete deletecollection get list patch update watch | coordination.k8s.io | leases
    create delete deletecollection patch update | resource.k8s.io | resourceclaims resourceclaimtemplates";

const TO_ADMIN: &str = "\
    create | authorization.k8s.io | localsubjectaccessreviews
    create delete deletecollection get list patch update watch | rbac.authorization.k8s.io | rolebindings roles";

const NODE: &str = "\
    create | authentication.k8s.io | tokenreviews
    create | authorization.k8s.io | localsubjectaccessreviews subjectaccessreviews
    get list watch | core | services
    create get list watch | core | nodes
    patch update | core | nodes/status
    patch update | core | nodes
    events
    get list watch | core | pods
    create delete | core | pods
    patch update | core | pods/status
    create | core | pods/eviction
    get list watch | core | configmaps secrets
    get | core | persistentvolumeclaims persistentvolumes
    get | core | endpoints
    create get list watch | certificates.k8s.io | certificatesigningrequests
    create delete get patch update | coordination.k8s.io | leases
    get | storage.k8s.io | volumeattachments
    create | core | serviceaccounts/token
    get patch update | core | persistentvolumeclaims/status
    get list watch | storage.k8s.io | csidrivers
    create delete get patch update | storage.k8s.io | csinodes
    get list watch | node.k8s.io | runtimeclasses
    get | resource.k8s.io | resourceclaims
    deletecollection | resource.k8s.io | resourceslices
    get list watch | certificates.k8s.io | clustertrustbundles
    get | core | serviceaccounts
    create get list watch | certificates.k8s.io | podcertificaterequests";

const NODE_PROXIER: &str = "\
    list watch | core | endpoints services
    get list watch | core | nodes
    events
    list watch | networking.k8s.io | servicecidrs
    list watch | discovery.k8s.io | endpointslices";

const SCHEDULER: &str = "\
    events
    create | coordination.k8s.io | leases
    get list update watch | coordination.k8s.io | leases | kube-scheduler
    create delete deletecollection get list patch update watch | coordination.k8s.io | leasecandidates
    get list watch | core | nodes
    delete get list watch | core | pods
    create | core | bindings pods/binding
    patch update | core | pods/status
    get list watch | core | replicationcontrollers services
    get list watch | apps extensions | replicasets
    get list watch | apps | statefulsets
    get list watch | policy | poddisruptionbudgets
    get list watch | core | persistentvolumeclaims persistentvolumes
    create | authentication.k8s.io | tokenreviews
    create | authorization.k8s.io | subjectaccessreviews
    get list watch | storage.k8s.io | csinodes
    get list watch | storage.k8s.io | volumeattachments
    get list watch | core | namespaces
    get list watch | storage.k8s.io | csidrivers
    get list watch | storage.k8s.io | csistoragecapacities
    get list watch | resource.k8s.io | deviceclasses
    get list patch update watch | resource.k8s.io | resourceclaims
    get list patch update watch | resource.k8s.io | resourceclaims/status
    update | core | pods/finalizers
    get list watch | resource.k8s.io | resourceslices
    create delete | resource.k8s.io | resourceclaims
    patch update | resource.k8s.io | resourceclaims/binding";

const CONTROLLER_MANAGER: &str = "\
    events
    create | coordination.k8s.io | leases
    get update | coordination.k8s.io | leases | kube-controller-manager
    create | core | secrets serviceaccounts
    delete | core | secrets
    get | core | configmaps namespaces secrets serviceaccounts
    update | core | secrets serviceaccounts
    create | authentication.k8s.io | tokenreviews
    create | authorization.k8s.io | subjectaccessreviews
    list watch | * | *
    create | core | serviceaccounts/token";

/// The roles that add `apps.coracle.dev` to the roles for users.
pub(super) const APP_ROLES: &[Role] = &[
    ("system:coracle:aggregate-apps-to-admin", Some("admin"), APPS_TO_ADMIN),
    ("system:coracle:aggregate-apps-to-edit", Some("edit"), APPS_TO_EDIT),
    ("system:coracle:aggregate-apps-to-view", Some("view"), APPS_TO_VIEW),
];
const APPS_TO_ADMIN: &str = "\
    create delete get list | apps.coracle.dev | tokens
    delete get update | registry.coracle.dev | repositories";
const APPS_TO_EDIT: &str = "\
    create delete deletecollection patch update | apps.coracle.dev | apps apps/scale
    create delete | apps.coracle.dev | apps/run
    delete deletecollection get list watch | apps.coracle.dev | runs";
/// Excludes Runs, which contain their input and output.
const APPS_TO_VIEW: &str = "\
    get list watch | apps.coracle.dev | apps apps/scale apps/status releases
    get | apps.coracle.dev | apps/log apps/run";

/// Coracle's controllers run as one user. Garbage collection and namespace deletion need nearly every verb
/// except `create`.
const CORACLE_CONTROLLERS: &str = "\
    get | /coracle/v1/address-ranges
    delete deletecollection get list patch update watch | * | *
    create | core | configmaps endpoints persistentvolumeclaims persistentvolumes pods serviceaccounts
    create | core | namespaces nodes secrets services
    create | networking.k8s.io | ingressclasses ingresses
    create | rbac.authorization.k8s.io | rolebindings roles
    create | apps | controllerrevisions daemonsets deployments replicasets
    create | apps.coracle.dev | releases runs
    create | autoscaling | horizontalpodautoscalers
    create | batch | cronjobs jobs
    create | discovery.k8s.io | endpointslices
    create | storage.k8s.io | storageclasses
    create | apiregistration.k8s.io | apiservices
    create | apiextensions.k8s.io | customresourcedefinitions
    create | gateway.networking.k8s.io | gatewayclasses
    create escalate | rbac.authorization.k8s.io | clusterroles
    create | certificates.k8s.io | certificatesigningrequests clustertrustbundles
    attest | certificates.k8s.io | signers | kubernetes.io/kube-apiserver-serving
    approve sign | certificates.k8s.io | signers";

/// The aggregated roles: name, the role it aggregates into, and its rules in the aggregation controller's
/// order.
pub(super) fn aggregated(roles: &[Role]) -> [(&'static str, Option<&'static str>, Vec<Rule>); 3] {
    let labelled = |target: &str| -> Vec<Rule> {
        roles
            .iter()
            .filter(|(_, to, _)| *to == Some(target))
            .flat_map(|(.., text)| parse_rules(text))
            .collect()
    };
    let view = aggregate([&labelled("view")[..]]);
    let edit = aggregate([&labelled("edit")[..], &view[..]]);
    let admin = aggregate([&edit[..], &labelled("admin")[..]]);
    [("admin", None, admin), ("edit", Some("admin"), edit), ("view", Some("edit"), view)]
}

/// Parses rules from the table format.
pub(super) fn parse_rules(text: &str) -> Vec<Rule> {
    let words = |part: &str| -> Vec<String> { part.split_whitespace().map(str::to_owned).collect() };
    text.lines()
        .map(|line| {
            let line = if line.trim() == "events" { EVENTS } else { line };
            let mut parts = line.split('|');
            let verbs = words(parts.next().unwrap_or_default());
            let second = words(parts.next().unwrap_or_default());
            match parts.next() {
                None => Rule { verbs, non_resource_urls: second, ..Rule::default() },
                Some(resources) => Rule {
                    verbs,
                    api_groups: second
                        .into_iter()
                        .map(|g| if g == "core" { String::new() } else { g })
                        .collect(),
                    resources: words(resources),
                    resource_names: words(parts.next().unwrap_or_default()),
                    ..Rule::default()
                },
            }
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::super::controllers::CONTROLLERS;
    use super::*;

    #[test]
    fn the_table_is_well_formed() {
        let controllers = CONTROLLERS.iter().map(|(name, text)| (name, text));
        for (name, text) in CLUSTER_ROLES.iter().map(|(name, _, text)| (name, text)).chain(controllers) {
            for rule in parse_rules(text) {
                assert!(!rule.verbs.is_empty(), "{name}: {rule:?}");
                let paths = !rule.non_resource_urls.is_empty();
                assert!(
                    paths || (!rule.api_groups.is_empty() && !rule.resources.is_empty()),
                    "{name}: {rule:?}"
                );
                assert!(
                    rule.verbs.iter().all(|v| v == "*" || v.chars().all(char::is_alphabetic)),
                    "{name}: {rule:?}"
                );
                let lists = [
                    &rule.verbs,
                    &rule.api_groups,
                    &rule.resources,
                    &rule.resource_names,
                    &rule.non_resource_urls,
                ];
                assert!(
                    lists.iter().all(|list| list.is_sorted()),
                    "upstream rules are sorted: {name}: {rule:?}"
                );
            }
        }
    }

    #[test]
    fn parses_one_rule_per_line() {
        let read = parse_rules(
            "get list | core apps | pods x/status\nget | /a /b/*\nevents\nsign | c | signers | a/b",
        );
        assert_eq!(read[0].api_groups, ["", "apps"]);
        assert_eq!(read[0].resources, ["pods", "x/status"]);
        assert_eq!(read[1].non_resource_urls, ["/a", "/b/*"]);
        assert_eq!((read[2].resources.len(), read[3].resource_names.len()), (1, 1));
    }
}
