//! The kube-apiserver flags that only tune performance, logging or internals, including hidden and deprecated
//! ones. Together with [`super::flags`] and [`super::unsupported`] they cover all of its flags.

use crate::flags::IgnoredFlags;

pub(super) const IGNORED: IgnoredFlags = IgnoredFlags {
    switches: "audit-log-batch-throttle-enable audit-log-compress audit-log-truncate-enabled
        audit-webhook-batch-throttle-enable audit-webhook-truncate-enabled contention-profiling
        enable-aggregator-routing enable-priority-and-fairness log-json-split-stream
        log-text-split-stream permit-address-sharing permit-port-sharing profiling
        service-account-extend-token-expiration shutdown-send-retry-after watch-cache",
    with_value: "advertise-address allow-metric-labels allow-metric-labels-manifest apiserver-count
        audit-log-batch-buffer-size audit-log-batch-max-size audit-log-batch-max-wait
        audit-log-batch-throttle-burst audit-log-batch-throttle-qps audit-log-mode
        audit-log-truncate-max-batch-size audit-log-truncate-max-event-size audit-log-version
        audit-webhook-batch-buffer-size audit-webhook-batch-initial-backoff audit-webhook-batch-max-size
        audit-webhook-batch-max-wait audit-webhook-batch-throttle-burst audit-webhook-batch-throttle-qps
        audit-webhook-initial-backoff audit-webhook-mode audit-webhook-truncate-max-batch-size
        audit-webhook-truncate-max-event-size audit-webhook-version
        authentication-token-webhook-cache-ttl authentication-token-webhook-version
        authorization-webhook-cache-authorized-ttl authorization-webhook-cache-unauthorized-ttl
        authorization-webhook-version coordinated-leadership-lease-duration
        coordinated-leadership-renew-deadline coordinated-leadership-retry-period debug-socket-path
        default-watch-cache-size delete-collection-workers disabled-metrics endpoint-reconciler-type
        etcd-compaction-interval etcd-count-metric-poll-period etcd-db-metric-poll-interval
        etcd-healthcheck-timeout etcd-readycheck-timeout etcd-servers-overrides external-hostname
        goaway-chance kubelet-certificate-authority kubelet-client-certificate kubelet-client-key
        kubelet-port kubelet-preferred-address-types kubelet-read-only-port kubelet-timeout
        lease-reuse-duration-seconds livez-grace-period log-flush-frequency log-json-info-buffer-size
        log-text-info-buffer-size max-connection-bytes-per-sec min-compatibility-version
        min-request-timeout peer-advertise-ip peer-advertise-port peer-ca-file
        show-hidden-metrics-for-version shutdown-delay-duration shutdown-watch-termination-grace-period
        storage-backend storage-initialization-timeout storage-media-type tls-curve-preferences
        tracing-config-file vmodule watch-cache-sizes",
};
