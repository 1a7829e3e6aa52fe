//! The default namespaced roles and bindings, in the format of [`super::roles`].
//!
//! They are for extension servers reading their authentication settings, bootstrap token controllers, leader
//! election, and nodes that report load.

use coracle_authorization::rbac::GROUP;

use super::roles::parse_rules;
use super::{RequiredObject, account, add_rules, add_subjects, binding, cluster_role, user};

/// Namespace, name, and rules.
const ROLES: &[(&str, &str, &str)] = &[
    (
        "kube-system",
        "extension-apiserver-authentication-reader",
        "get list watch | core | configmaps | extension-apiserver-authentication",
    ),
    ("kube-system", "system:controller:bootstrap-signer", "get list watch | core | secrets"),
    ("kube-system", "system:controller:cloud-provider", "create get list watch | core | configmaps"),
    ("kube-system", "system:controller:token-cleaner", "delete get list watch | core | secrets\nevents"),
    ("kube-system", "system::leader-locking-kube-controller-manager", LEADER),
    ("kube-system", "system::leader-locking-kube-scheduler", LEADER),
    (
        "kube-public",
        "system:controller:bootstrap-signer",
        "get list watch | core | configmaps
        update | core | configmaps | cluster-info
        events",
    ),
    // Nodes report the load of Services that scale to zero.
    ("kube-public", "system:coracle:load-reporter", "create patch | coordination.k8s.io | leases"),
];

const LEADER: &str = "\
    create get list update watch | coordination.k8s.io | leases
    create get list update watch | coordination.k8s.io | leasecandidates";

/// A binding: namespace, name, role, and the users and the ServiceAccounts of `kube-system` that have it.
type Binding = (&'static str, &'static str, &'static str, &'static [&'static str], &'static [&'static str]);

const BINDINGS: &[Binding] = &[
    (
        "kube-system",
        "system::extension-apiserver-authentication-reader",
        "extension-apiserver-authentication-reader",
        &["system:kube-controller-manager", "system:kube-scheduler"],
        &[],
    ),
    (
        "kube-system",
        "system::leader-locking-kube-controller-manager",
        "system::leader-locking-kube-controller-manager",
        &["system:kube-controller-manager"],
        &["kube-controller-manager", "leader-election-controller"],
    ),
    (
        "kube-system",
        "system::leader-locking-kube-scheduler",
        "system::leader-locking-kube-scheduler",
        &["system:kube-scheduler"],
        &["kube-scheduler"],
    ),
    (
        "kube-system",
        "system:controller:bootstrap-signer",
        "system:controller:bootstrap-signer",
        &[],
        &["bootstrap-signer"],
    ),
    (
        "kube-system",
        "system:controller:cloud-provider",
        "system:controller:cloud-provider",
        &[],
        &["cloud-provider"],
    ),
    (
        "kube-system",
        "system:controller:token-cleaner",
        "system:controller:token-cleaner",
        &[],
        &["token-cleaner"],
    ),
    (
        "kube-public",
        "system:controller:bootstrap-signer",
        "system:controller:bootstrap-signer",
        &[],
        &["bootstrap-signer"],
    ),
    (
        "kube-public",
        "system:coracle:load-reporter",
        "system:coracle:load-reporter",
        &["system:kube-proxy"],
        &[],
    ),
];

/// All default Roles and RoleBindings.
pub(super) fn desired_objects() -> Vec<RequiredObject> {
    let mut all = Vec::new();
    for (namespace, name, text) in ROLES {
        let mut value = cluster_role(name, None, &parse_rules(text));
        value["kind"] = "Role".into();
        value["metadata"]["namespace"] = (*namespace).into();
        all.push(RequiredObject {
            reconcile: add_rules,
            ..RequiredObject::create_only(GROUP, "roles", value)
        });
    }
    for (namespace, name, role, users, accounts) in BINDINGS {
        let subjects: Vec<_> =
            users.iter().map(|name| user(name)).chain(accounts.iter().map(|name| account(name))).collect();
        let value = binding(name, Some(*namespace), "Role", role, &subjects);
        all.push(RequiredObject {
            reconcile: add_subjects,
            ..RequiredObject::create_only(GROUP, "rolebindings", value)
        });
    }
    all
}
