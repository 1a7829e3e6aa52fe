# Alerts for a Coracle cluster that is scraped with prometheus.yml. See docs/operations/alerts.md.
#
# Every selector names a job, so that a pod cannot trigger or hide an alert with metrics of the same name.

groups:
- name: coracle-servers
  rules:
  - alert: CoracleServerDown
    expr: up{job="kube-apiserver"} == 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: A server is down.
      description: Prometheus cannot scrape the server {{ $labels.instance }}.
      runbook_url: docs/operations/alerts.md#coracleserverdown

  - alert: CoracleAllServersDown
    expr: max without (instance) (up{job="kube-apiserver"}) == 0
    for: 2m
    labels: {severity: critical}
    annotations:
      summary: All servers are down.
      description: Prometheus cannot scrape any server.
      runbook_url: docs/operations/alerts.md#coracleallserversdown

  - alert: CoracleQuorumAtRisk
    expr: |
      count without (instance) (coracle_store_quorum_available{job="etcd"} == 1)
        < max without (instance, role) (coracle_store_members{job="etcd", role="voter"})
        <= floor(max without (instance, role) (coracle_store_members{job="etcd", role="voter"}) / 2) + 1
    for: 15m
    labels: {severity: critical}
    annotations:
      summary: One more server failure will cause quorum loss.
      description: Only {{ $value }} servers are healthy, which is the minimum for a quorum.
      runbook_url: docs/operations/alerts.md#coraclequorumatrisk

  - alert: CoracleQuorumLost
    expr: max without (instance) (coracle_store_quorum_available{job="etcd"}) == 0
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: The cluster has lost its quorum.
      description: No server can reach a majority of servers, so API requests fail.
      runbook_url: docs/operations/alerts.md#coraclequorumlost

  - alert: CoracleObjectMetricsDown
    expr: up{job="kube-state-metrics"} == 0
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: Object metrics are unavailable.
      description: Prometheus cannot scrape {{ $labels.instance }}, so alerts about nodes and pods cannot fire.
      runbook_url: docs/operations/alerts.md#coracleobjectmetricsdown

- name: coracle-backups
  rules:
  - alert: CoracleBackupFailed
    expr: |
      coracle_backup_last_failure_timestamp_seconds{job="kube-apiserver"}
      unless
      coracle_backup_last_failure_timestamp_seconds{job="kube-apiserver"}
        <= coracle_backup_last_success_timestamp_seconds{job="kube-apiserver"}
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: A scheduled backup failed.
      description: The latest backup of the server {{ $labels.instance }} failed.
      runbook_url: docs/operations/alerts.md#coraclebackupfailed

  - alert: CoracleBackupTooOld
    expr: |
      time() - (
        max without (instance) (coracle_backup_last_success_timestamp_seconds{job="kube-apiserver"})
        or
        min without (instance) (coracle_backup_next_timestamp_seconds{job="kube-apiserver"})
      ) > 2 * min without (instance) (coracle_backup_interval_seconds{job="kube-apiserver"})
    for: 15m
    labels: {severity: critical}
    annotations:
      summary: The cluster has no recent backup.
      description: No server has completed a backup for {{ $value | humanizeDuration }}.
      runbook_url: docs/operations/alerts.md#coraclebackuptooold

  - alert: CoracleVolumeBackupTooOld
    expr: |
      max without (instance) (coracle_volume_backup_last_success_timestamp_seconds{job="kube-apiserver"})
      < ignoring (namespace, persistentvolumeclaim) group_left ()
      time() - 2 * min without (instance) (coracle_backup_interval_seconds{job="kube-apiserver"})
    for: 30m
    labels: {severity: warning}
    annotations:
      summary: A volume has no recent backup.
      description: >-
        The claim {{ $labels.namespace }}/{{ $labels.persistentvolumeclaim }} has
        {{ if $value }}not been backed up since {{ $value | humanizeTimestamp }}{{ else }}never been backed up{{ end }}.
      runbook_url: docs/operations/alerts.md#coraclevolumebackuptooold

- name: coracle-certificates
  rules:
  - alert: CoracleCertificateExpiring
    expr: |
      coracle_certificate_expiration_timestamp_seconds{job=~"kube-apiserver|kubelet", certificate!~".*ca"}
        - time() < 30 * 24 * 3600
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: A certificate was not renewed.
      description: >-
        The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}.
      runbook_url: docs/operations/alerts.md#coraclecertificateexpiring

  - alert: CoracleCAExpiring
    expr: |
      min without (instance) (
        coracle_certificate_expiration_timestamp_seconds{job="kube-apiserver", certificate=~".*ca"}
      ) - time() < 180 * 24 * 3600
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: A CA needs to be renewed or rotated.
      description: The {{ $labels.certificate }} certificate expires in {{ $value | humanizeDuration }}.
      runbook_url: docs/operations/alerts.md#coraclecaexpiring

- name: coracle-nodes
  rules:
  - alert: CoracleNodeOffline
    expr: |
      max without (instance, condition, status) (
        kube_node_status_condition{job="kube-state-metrics", condition="Ready", status="unknown"}
      ) == 1
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: A node is offline.
      description: The node {{ $labels.node }} has stopped sending heartbeats.
      runbook_url: docs/operations/alerts.md#coraclenodeoffline

  - alert: CoracleResourceBudgetHigh
    expr: >-
      coracle_runtime_budget_used{job="kubelet"} / (coracle_runtime_budget_limit{job="kubelet"} > 0) > 0.9
      or coracle_runtime_worker_budget_ratio{job="kubelet"} > 0.9
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: A node is running out of a resource.
      description: >-
        Pods on {{ $labels.node }} use {{ $value | humanizePercentage }} of the {{ $labels.resource }} budget of the node
        or of a worker process.
      runbook_url: docs/operations/alerts.md#coracleresourcebudgethigh

  - alert: CoracleResourceBudgetExhausted
    expr: increase(coracle_runtime_budget_rejections_total{job="kubelet", reason="node_limit"}[10m]) > 0
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: A node has run out of a resource.
      description: >-
        The node {{ $labels.node }} denied requests from pods because its {{ $labels.resource }} budget is used up.
      runbook_url: docs/operations/alerts.md#coracleresourcebudgetexhausted

  - alert: CoracleTelemetryDropped
    expr: rate(coracle_telemetry_dropped_total{job="kubelet"}[5m]) > 0
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: A node is dropping telemetry.
      description: The node {{ $labels.node }} cannot deliver all {{ $labels.signal }} to the OTLP collector.
      runbook_url: docs/operations/alerts.md#coracletelemetrydropped

- name: coracle-applications
  rules:
  - alert: CoracleColdStartsSlow
    expr: |
      histogram_quantile(0.9, sum without (instance, node, result) (
        rate(coracle_gateway_cold_start_duration_seconds_bucket{job="kubelet", result="success"}[30m])
      )) > 5
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: Cold starts are slow.
      description: >-
        One in ten cold starts of {{ $labels.namespace }}/{{ $labels.service }}
        takes over {{ $value | humanizeDuration }}.
      runbook_url: docs/operations/alerts.md#coraclecoldstartsslow

  - alert: CoracleColdStartsFailing
    expr: |
      sum without (instance, node, result) (
        increase(coracle_gateway_cold_start_duration_seconds_count{job="kubelet", result=~"timeout|error"}[10m])
      ) > 0
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: Cold starts are failing.
      description: Requests to {{ $labels.namespace }}/{{ $labels.service }} failed while they waited for a pod.
      runbook_url: docs/operations/alerts.md#coraclecoldstartsfailing

  - alert: CoraclePodCrashLooping
    expr: |
      max without (instance, reason) (
        present_over_time(
          kube_pod_container_status_waiting_reason{job="kube-state-metrics", reason="CrashLoopBackOff"}[5m]
        )
      )
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: A container keeps crashing.
      description: >-
        The container {{ $labels.container }} of {{ $labels.namespace }}/{{ $labels.pod }} is in CrashLoopBackOff.
      runbook_url: docs/operations/alerts.md#coraclepodcrashlooping
