# A read-only identity for Prometheus. See docs/operations/monitoring.md.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: prometheus
  namespace: kube-system
automountServiceAccountToken: false
---
# The token does not expire. To revoke it, delete this Secret.
apiVersion: v1
kind: Secret
type: kubernetes.io/service-account-token
metadata:
  name: prometheus-token
  namespace: kube-system
  annotations:
    kubernetes.io/service-account.name: prometheus
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: coracle:prometheus
rules:
# Scrapes through the API server. Do not add nodes/proxy or pods/proxy, which allow much more than reading metrics.
- apiGroups: [""]
  resources: [nodes/metrics, pods/metrics]
  verbs: [get]
- nonResourceURLs: [/metrics, /metrics/objects, /metrics/targets/*]
  verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: coracle:prometheus
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: coracle:prometheus
subjects:
- kind: ServiceAccount
  name: prometheus
  namespace: kube-system
