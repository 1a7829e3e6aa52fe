# Unit tests of alerts.yml. To run them: promtool test rules alerts_test.yml
#
# Each case lists all alerts that fire, so its healthy series are tested too.

rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
- name: servers
  interval: 1m
  input_series:
  - {series: 'up{job="kube-apiserver", cluster="down", instance="a"}', values: 0x20}
  - {series: 'up{job="kube-state-metrics", cluster="down", instance="api"}', values: 0x20}
  - {series: 'up{job="kube-apiserver", cluster="degraded", instance="a"}', values: 0x20}
  - {series: 'up{job="kube-apiserver", cluster="degraded", instance="b"}', values: 1x20}
  - {series: 'coracle_store_members{job="etcd", cluster="1/1", instance="a", role="voter"}', values: 1x20}
  - {series: 'coracle_store_quorum_available{job="etcd", cluster="1/1", instance="a"}', values: 1x20}
  - {series: 'coracle_store_members{job="etcd", cluster="1/3", instance="a", role="voter"}', values: 3x20}
  - {series: 'coracle_store_quorum_available{job="etcd", cluster="1/3", instance="a"}', values: 0x20}
  - {series: 'coracle_store_members{job="etcd", cluster="2/3", instance="a", role="voter"}', values: 3x20}
  - {series: 'coracle_store_quorum_available{job="etcd", cluster="2/3", instance="a"}', values: 1x20}
  - {series: 'coracle_store_quorum_available{job="etcd", cluster="2/3", instance="b"}', values: 1x20}
  - {series: 'coracle_store_quorum_available{job="etcd", cluster="2/3", instance="c"}', values: 0x20}
  - {series: 'coracle_store_members{job="etcd", cluster="4/5", instance="a", role="voter"}', values: 5x20}
  - {series: 'coracle_store_quorum_available{job="etcd", cluster="4/5", instance="a"}', values: 1x20}
  - {series: 'coracle_store_quorum_available{job="etcd", cluster="4/5", instance="b"}', values: 1x20}
  - {series: 'coracle_store_quorum_available{job="etcd", cluster="4/5", instance="c"}', values: 1x20}
  - {series: 'coracle_store_quorum_available{job="etcd", cluster="4/5", instance="d"}', values: 1x20}
  # A pod cannot trigger an alert.
  - {series: 'coracle_store_quorum_available{job="kubernetes-pods", cluster="1/1", instance="p"}', values: 0x20}
  promql_expr_test:
  - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
    eval_time: 20m
    exp_samples:
    - {labels: '{alertname="CoracleServerDown", cluster="down"}', value: 1}
    - {labels: '{alertname="CoracleAllServersDown", cluster="down"}', value: 1}
    - {labels: '{alertname="CoracleObjectMetricsDown", cluster="down"}', value: 1}
    - {labels: '{alertname="CoracleServerDown", cluster="degraded"}', value: 1}
    - {labels: '{alertname="CoracleQuorumLost", cluster="1/3"}', value: 1}
    - {labels: '{alertname="CoracleQuorumAtRisk", cluster="2/3"}', value: 1}

- name: backups
  interval: 1m
  input_series:
  - {series: 'coracle_backup_interval_seconds{job="kube-apiserver", cluster="old"}', values: 600x60}
  - {series: 'coracle_backup_last_success_timestamp_seconds{job="kube-apiserver", cluster="old"}', values: 0x60}
  - {series: 'coracle_backup_last_failure_timestamp_seconds{job="kube-apiserver", cluster="old"}', values: 0+60x60}
  - {series: 'coracle_backup_interval_seconds{job="kube-apiserver", cluster="hanging"}', values: 600x60}
  - {series: 'coracle_backup_next_timestamp_seconds{job="kube-apiserver", cluster="hanging"}', values: 60x60}
  - {series: 'coracle_backup_last_failure_timestamp_seconds{job="kube-apiserver", cluster="never"}', values: 60x60}
  - {series: 'coracle_backup_interval_seconds{job="kube-apiserver", cluster="fixed"}', values: 600x60}
  - {series: 'coracle_backup_last_failure_timestamp_seconds{job="kube-apiserver", cluster="fixed"}', values: 60x60}
  - {series: 'coracle_backup_last_success_timestamp_seconds{job="kube-apiserver", cluster="fixed"}', values: 0+60x60}
  promql_expr_test:
  - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
    eval_time: 60m
    exp_samples:
    - {labels: '{alertname="CoracleBackupFailed", cluster="old"}', value: 1}
    - {labels: '{alertname="CoracleBackupTooOld", cluster="old"}', value: 1}
    - {labels: '{alertname="CoracleBackupTooOld", cluster="hanging"}', value: 1}
    - {labels: '{alertname="CoracleBackupFailed", cluster="never"}', value: 1}

- name: volume backups
  interval: 1m
  input_series:
  - {series: 'coracle_backup_interval_seconds{job="kube-apiserver", instance="a"}', values: 600x60}
  - series: >-
      coracle_volume_backup_last_success_timestamp_seconds{job="kube-apiserver", instance="a",
      namespace="n", persistentvolumeclaim="never"}
    values: 0x60
  - series: >-
      coracle_volume_backup_last_success_timestamp_seconds{job="kube-apiserver", instance="a",
      namespace="n", persistentvolumeclaim="old"}
    values: 60x60
  - series: >-
      coracle_volume_backup_last_success_timestamp_seconds{job="kube-apiserver", instance="a",
      namespace="n", persistentvolumeclaim="current"}
    values: 0+60x60
  - series: >-
      coracle_volume_backup_last_success_timestamp_seconds{job="kube-apiserver", instance="b",
      namespace="n", persistentvolumeclaim="current"}
    values: 60x60
  - series: >-
      coracle_volume_backup_last_success_timestamp_seconds{job="kube-apiserver", instance="a",
      namespace="n", persistentvolumeclaim="new"}
    values: _x50 0x10
  alert_rule_test:
  - alertname: CoracleVolumeBackupTooOld
    eval_time: 60m
    exp_alerts:
    - exp_labels: {job: kube-apiserver, severity: warning, namespace: "n", persistentvolumeclaim: never}
      exp_annotations:
        summary: A volume has no recent backup.
        description: The claim n/never has never been backed up.
        runbook_url: docs/operations/alerts.md#coraclevolumebackuptooold
    - exp_labels: {job: kube-apiserver, severity: warning, namespace: "n", persistentvolumeclaim: old}
      exp_annotations:
        summary: A volume has no recent backup.
        description: The claim n/old has not been backed up since 1970-01-01 00:01:00 +0000 UTC.
        runbook_url: docs/operations/alerts.md#coraclevolumebackuptooold

# 1e6 seconds are 12 days, 1e7 are 116 days, and 1e8 are 3 years.
- name: certificates
  interval: 1m
  input_series:
  - series: coracle_certificate_expiration_timestamp_seconds{job="kubelet", certificate="kubelet-client"}
    values: 1e6x20
  - series: coracle_certificate_expiration_timestamp_seconds{job="kube-apiserver", certificate="apiserver"}
    values: 1e7x20
  - series: coracle_certificate_expiration_timestamp_seconds{job="kube-apiserver", certificate="ca"}
    values: 1e7x20
  - series: coracle_certificate_expiration_timestamp_seconds{job="kube-apiserver", certificate="peer-ca"}
    values: 1e8x20
  promql_expr_test:
  - expr: count by (alertname, certificate) (ALERTS{alertstate="firing"})
    eval_time: 20m
    exp_samples:
    - {labels: '{alertname="CoracleCertificateExpiring", certificate="kubelet-client"}', value: 1}
    - {labels: '{alertname="CoracleCAExpiring", certificate="ca"}', value: 1}

- name: nodes
  interval: 1m
  input_series:
  - {series: 'coracle_runtime_budget_limit{job="kubelet", node="full", resource="memory"}', values: 100x20}
  - {series: 'coracle_runtime_budget_used{job="kubelet", node="full", resource="memory"}', values: 95x20}
  - {series: 'coracle_runtime_budget_rejections_total{job="kubelet", node="full", reason="node_limit"}', values: 0+1x20}
  - {series: 'coracle_telemetry_dropped_total{job="kubelet", node="full", signal="logs"}', values: 0+1x20}
  - {series: 'coracle_runtime_worker_budget_ratio{job="kubelet", node="worker", resource="instances"}', values: 1x20}
  - {series: 'coracle_runtime_budget_limit{job="kubelet", node="ok", resource="memory"}', values: 100x20}
  - {series: 'coracle_runtime_budget_used{job="kubelet", node="ok", resource="memory"}', values: 85x20}
  - {series: 'coracle_runtime_budget_rejections_total{job="kubelet", node="ok", reason="fair_share"}', values: 0+1x20}
  - {series: 'coracle_telemetry_dropped_total{job="kubelet", node="ok", signal="logs"}', values: 7x20}
  promql_expr_test:
  - expr: count by (alertname, node) (ALERTS{alertstate="firing"})
    eval_time: 20m
    exp_samples:
    - {labels: '{alertname="CoracleResourceBudgetHigh", node="full"}', value: 1}
    - {labels: '{alertname="CoracleResourceBudgetHigh", node="worker"}', value: 1}
    - {labels: '{alertname="CoracleResourceBudgetExhausted", node="full"}', value: 1}
    - {labels: '{alertname="CoracleTelemetryDropped", node="full"}', value: 1}

- name: cold starts
  interval: 1m
  input_series:
  - series: coracle_gateway_cold_start_duration_seconds_bucket{job="kubelet", service="slow", result="success", le="5"}
    values: 0+8x20
  - series: coracle_gateway_cold_start_duration_seconds_bucket{job="kubelet", service="slow", result="success", le="10"}
    values: 0+10x20
  - series: coracle_gateway_cold_start_duration_seconds_bucket{job="kubelet", service="slow", result="success", le="+Inf"}
    values: 0+10x20
  - series: coracle_gateway_cold_start_duration_seconds_bucket{job="kubelet", service="ok", result="success", le="5"}
    values: 0+10x20
  - series: coracle_gateway_cold_start_duration_seconds_bucket{job="kubelet", service="ok", result="success", le="+Inf"}
    values: 0+10x20
  - series: coracle_gateway_cold_start_duration_seconds_count{job="kubelet", service="ok", result="canceled"}
    values: 0+1x20
  - series: coracle_gateway_cold_start_duration_seconds_count{job="kubelet", service="broken", result="timeout"}
    values: 0+1x20
  promql_expr_test:
  - expr: count by (alertname, service) (ALERTS{alertstate="firing"})
    eval_time: 20m
    exp_samples:
    - {labels: '{alertname="CoracleColdStartsSlow", service="slow"}', value: 1}
    - {labels: '{alertname="CoracleColdStartsFailing", service="broken"}', value: 1}
