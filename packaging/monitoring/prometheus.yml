# Scrapes a Coracle cluster from outside, with Prometheus 2.42 or later. See docs/operations/monitoring.md.
#
# It needs the files token, ca.crt, and servers.yml in this directory, and the host name coracle-api.internal,
# which must resolve to all servers or to their load balancer. Job names are the defaults of kubernetes-mixin.

global:
  scrape_interval: 30s
  evaluation_interval: 30s

rule_files:
- alerts.yml

scrape_configs:

# Servers are listed in a file, so that a server that is down remains a target.
- job_name: kube-apiserver
  params: {component: [apiserver]}
  <<: &server
    <<: &connection
      scheme: https
      authorization: &authorization
        # HTTP service discovery in Prometheus 2.42 has no default type.
        type: Bearer
        credentials_file: token
      tls_config: &tls
        ca_file: ca.crt
        # Every server certificate includes this name.
        server_name: kubernetes
      # Otherwise, a pod or node could redirect Prometheus and obtain the token.
      follow_redirects: false
    file_sd_configs:
    - files: [servers.yml]

- job_name: etcd
  params: {component: [etcd]}
  <<: *server

- job_name: kube-scheduler
  params: {component: [scheduler]}
  <<: *server

- job_name: kube-controller-manager
  params: {component: [controller-manager]}
  <<: *server

# Every server reports the same objects, so only one is scraped.
- job_name: kube-state-metrics
  metrics_path: /metrics/objects
  <<: *connection
  static_configs:
  - targets: ["coracle-api.internal:6443"]

# Nodes and pods are scraped through the API server, so they need no inbound ports.
- job_name: kubelet
  params: {component: [kubelet]}
  <<: &node
    <<: *connection
    # The clock of a device can be wrong.
    honor_timestamps: false
    http_sd_configs:
    - url: https://coracle-api.internal:6443/metrics/targets/nodes
      <<: &discovery
        authorization: *authorization
        tls_config: *tls
        refresh_interval: 30s
    relabel_configs:
    - {target_label: metrics_path, source_labels: [__metrics_path__]}
    - target_label: __metrics_path__
      source_labels: [node, metrics_path]
      regex: (.+);(.+)
      replacement: /api/v1/nodes/$1/proxy$2

- job_name: kube-proxy
  params: {component: [proxy]}
  <<: *node

- job_name: cadvisor
  metrics_path: /metrics/cadvisor
  <<: *node

- job_name: kubelet-probes
  metrics_path: /metrics/probes
  <<: *node

# Node and pod usage, for the history in the web console.
- job_name: kubelet-resource
  metrics_path: /metrics/resource
  <<: *node
  metric_relabel_configs:
  # The cadvisor job has the same series, and sums would count them twice.
  - {action: drop, source_labels: [__name__], regex: container_.*}

# Running pods with the annotation prometheus.io/scrape: "true".
- job_name: kubernetes-pods
  <<: *connection
  http_sd_configs:
  - url: https://coracle-api.internal:6443/metrics/targets/pods
    <<: *discovery
