//! The cluster roles of kube-controller-manager's controllers, in the form of [`super::roles`].
//!
//! Each is bound to the `kube-system` ServiceAccount of the same name, so that an upstream controller manager
//! or a standalone controller works here. Coracle's own controllers do not use them.

/// Name after `system:controller:`, and rules.
pub(super) const CONTROLLERS: &[(&str, &str)] = &[
    (
        "attachdetach-controller",
        "list watch | core | persistentvolumeclaims persistentvolumes
        get list watch | core | nodes
        patch update | core | nodes/status
        list watch | core | pods
        events
        create delete get list watch | storage.k8s.io | volumeattachments
        get list watch | storage.k8s.io | csidrivers
        get list watch | storage.k8s.io | csinodes",
    ),
    (
        "clusterrole-aggregation-controller",
        "escalate get list patch update watch | rbac.authorization.k8s.io | clusterroles",
    ),
    (
        "cronjob-controller",
        "get list update watch | batch | cronjobs
        create delete get list patch update watch | batch | jobs
        update | batch | cronjobs/status
        update | batch | cronjobs/finalizers
        delete list watch | core | pods
        events",
    ),
    (
        "daemon-set-controller",
        "get list watch | apps extensions | daemonsets
        update | apps extensions | daemonsets/status
        update | apps extensions | daemonsets/finalizers
        list watch | core | nodes
        create delete list patch watch | core | pods
        create | core | pods/binding
        create delete get list patch update watch | apps | controllerrevisions
        events",
    ),
    (
        "deployment-controller",
        "get list update watch | apps extensions | deployments
        update | apps extensions | deployments/status
        update | apps extensions | deployments/finalizers
        create delete get list patch update watch | apps extensions | replicasets
        get list update watch | core | pods
        events",
    ),
    (
        "disruption-controller",
        "get list watch | apps extensions | deployments
        get list watch | apps extensions | replicasets
        get list watch | core | replicationcontrollers
        get list watch | policy | poddisruptionbudgets
        get list watch | apps | statefulsets
        update | policy | poddisruptionbudgets/status
        patch update | core | pods/status
        get | * | */scale
        events",
    ),
    (
        "endpoint-controller",
        "get list watch | core | pods services
        create delete get list update watch | core | endpoints
        create | core | endpoints/restricted
        events",
    ),
    (
        "endpointslice-controller",
        "get list watch | core | nodes pods services
        update | core | services/finalizers
        create delete get list update watch | discovery.k8s.io | endpointslices
        events",
    ),
    (
        "endpointslicemirroring-controller",
        "get list watch | core | endpoints services
        update | core | services/finalizers
        update | core | endpoints/finalizers
        create delete get list update watch | discovery.k8s.io | endpointslices
        events",
    ),
    (
        "expand-controller",
        "get list patch update watch | core | persistentvolumes
        patch update | core | persistentvolumeclaims/status
        get list watch | core | persistentvolumeclaims
        events",
    ),
    (
        "ephemeral-volume-controller",
        "get list watch | core | pods
        update | core | pods/finalizers
        create get list watch | core | persistentvolumeclaims
        events",
    ),
    (
        "resource-claim-controller",
        "get list watch | core | pods
        update | core | pods/finalizers
        create delete get list watch | resource.k8s.io | resourceclaims
        patch update | resource.k8s.io | resourceclaims resourceclaims/status
        patch update | core | pods/status
        events
        patch update | resource.k8s.io | resourceclaims/binding",
    ),
    (
        "device-taint-eviction-controller",
        "delete get list watch | core | pods
        patch update | core | pods/status
        get list watch | resource.k8s.io | resourceclaims
        get list watch | resource.k8s.io | resourceslices
        get list watch | resource.k8s.io | deviceclasses
        events",
    ),
    (
        "generic-garbage-collector",
        "delete get list patch update watch | * | *
        events",
    ),
    (
        "horizontal-pod-autoscaler",
        "get list watch | autoscaling | horizontalpodautoscalers
        update | autoscaling | horizontalpodautoscalers/status
        get update | * | */scale
        list watch | core | pods
        list watch | metrics.k8s.io | pods
        get list watch | custom.metrics.k8s.io | *
        get list watch | external.metrics.k8s.io | *
        events",
    ),
    (
        "job-controller",
        "get list patch update watch | batch | jobs
        update | batch | jobs/status
        update | batch | jobs/finalizers
        create delete list patch watch | core | pods
        events",
    ),
    (
        "namespace-controller",
        "delete get list watch | core | namespaces
        update | core | namespaces/finalize namespaces/status
        delete deletecollection get list watch | * | *",
    ),
    (
        "node-controller",
        "delete get list patch update watch | core | nodes
        patch update | core | nodes/status
        patch update | core | pods/status
        delete get list watch | core | pods
        events",
    ),
    (
        "persistent-volume-binder",
        "create delete get list update watch | core | persistentvolumes
        update | core | persistentvolumes/status
        get list update watch | core | persistentvolumeclaims
        update | core | persistentvolumeclaims/status
        create delete get list watch | core | pods
        get list watch | storage.k8s.io | storageclasses
        list watch | core | nodes
        events
        watch | core | events",
    ),
    (
        "pod-garbage-collector",
        "delete list watch | core | pods
        get list watch | core | nodes
        patch | core | pods/status",
    ),
    (
        "replicaset-controller",
        "get list update watch | apps extensions | replicasets
        update | apps extensions | replicasets/status
        update | apps extensions | replicasets/finalizers
        create delete list patch watch | core | pods
        events",
    ),
    (
        "replication-controller",
        "get list update watch | core | replicationcontrollers
        update | core | replicationcontrollers/status
        update | core | replicationcontrollers/finalizers
        create delete list patch watch | core | pods
        events",
    ),
    (
        "resourcequota-controller",
        "list watch | * | *
        update | core | resourcequotas/status
        events",
    ),
    (
        "route-controller",
        "list watch | core | nodes
        patch | core | nodes/status
        events",
    ),
    (
        "service-account-controller",
        "create | core | serviceaccounts
        events",
    ),
    (
        "service-controller",
        "get list watch | core | services
        patch update | core | services/status
        list watch | core | nodes
        events",
    ),
    (
        "statefulset-controller",
        "list watch | core | pods
        get list watch | apps | statefulsets
        update | apps | statefulsets/status
        update | apps | statefulsets/finalizers
        create delete get patch update | core | pods
        create delete get list patch update watch | apps | controllerrevisions
        create get list watch | core | persistentvolumeclaims
        delete update | core | persistentvolumeclaims
        update | core | pods/finalizers
        events",
    ),
    (
        "ttl-controller",
        "list patch update watch | core | nodes
        events",
    ),
    (
        "certificate-controller",
        "delete get list watch | certificates.k8s.io | certificatesigningrequests
        update | certificates.k8s.io | certificatesigningrequests/approval certificatesigningrequests/status
        approve | certificates.k8s.io | signers | kubernetes.io/kube-apiserver-client-kubelet
        sign | certificates.k8s.io | signers | kubernetes.io/kube-apiserver-client \
            kubernetes.io/kube-apiserver-client-kubelet kubernetes.io/kubelet-serving kubernetes.io/legacy-unknown
        create | authorization.k8s.io | subjectaccessreviews
        events",
    ),
    ("podcertificaterequestcleaner", "delete get list watch | certificates.k8s.io | podcertificaterequests"),
    (
        "kube-apiserver-serving-clustertrustbundle-publisher",
        "attest | certificates.k8s.io | signers | kubernetes.io/kube-apiserver-serving
        create delete list update watch | certificates.k8s.io | clustertrustbundles
        events",
    ),
    (
        "storage-version-migrator-controller",
        "create list patch | * | *
        get | apiextensions.k8s.io | customresourcedefinitions
        patch | apiextensions.k8s.io | customresourcedefinitions/status
        update | storagemigration.k8s.io | storageversionmigrations/status",
    ),
    (
        "pvc-protection-controller",
        "get list update watch | core | persistentvolumeclaims
        update | core | persistentvolumeclaims/status
        get list watch | core | pods
        events",
    ),
    (
        "pv-protection-controller",
        "get list update watch | core | persistentvolumes
        events",
    ),
    (
        "volumeattributesclass-protection-controller",
        "get list watch | core | persistentvolumeclaims
        get list watch | core | persistentvolumes
        get list update watch | storage.k8s.io | volumeattributesclasses
        events",
    ),
    (
        "ttl-after-finished-controller",
        "delete get list watch | batch | jobs
        events",
    ),
    (
        "root-ca-cert-publisher",
        "create update | core | configmaps
        events",
    ),
    (
        "validatingadmissionpolicy-status-controller",
        "get list watch | admissionregistration.k8s.io | validatingadmissionpolicies
        get patch update | admissionregistration.k8s.io | validatingadmissionpolicies/status
        events",
    ),
    (
        "service-cidrs-controller",
        "get list patch update watch | networking.k8s.io | servicecidrs
        patch update | networking.k8s.io | servicecidrs/finalizers
        patch update | networking.k8s.io | servicecidrs/status
        get list watch | networking.k8s.io | ipaddresses
        events",
    ),
    (
        "legacy-service-account-token-cleaner",
        "get | core | configmaps | kube-apiserver-legacy-service-account-token-tracking
        delete patch | core | secrets",
    ),
    (
        "selinux-warning-controller",
        "events
        get list watch | core | persistentvolumes
        get list watch | core | persistentvolumeclaims
        get list watch | core | pods
        get list watch | storage.k8s.io | csidrivers",
    ),
];
