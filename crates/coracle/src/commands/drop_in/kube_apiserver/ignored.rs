//! The ignored flags of kube-apiserver 1.36, including hidden and deprecated ones. Together with
//! [`super::flags`] they cover all of its flags.

use crate::commands::drop_in::flags::IgnoredFlags;

pub(super) const IGNORED: IgnoredFlags = IgnoredFlags {
    switches: "aggregator-reject-forwarding-redirect audit-log-batch-throttle-enable audit-log-compress
        audit-log-truncate-enabled audit-webhook-batch-throttle-enable
        audit-webhook-truncate-enabled contention-profiling disable-http2-serving
        emulation-forward-compatible enable-aggregator-routing enable-bootstrap-token-auth
        enable-garbage-collector enable-logs-handler enable-priority-and-fairness
        encryption-provider-config-automatic-reload log-json-split-stream log-text-split-stream
        permit-address-sharing permit-port-sharing profiling
        runtime-config-emulation-forward-compatible service-account-extend-token-expiration
        service-account-lookup shutdown-send-retry-after watch-cache",
    with_value: "admission-control admission-control-config-file advertise-address allow-metric-labels
        allow-metric-labels-manifest api-audiences apiserver-count audit-log-batch-buffer-size
        audit-log-batch-max-size audit-log-batch-max-wait audit-log-batch-throttle-burst
        audit-log-batch-throttle-qps audit-log-format audit-log-mode
        audit-log-truncate-max-batch-size audit-log-truncate-max-event-size audit-log-version
        audit-webhook-batch-buffer-size audit-webhook-batch-initial-backoff
        audit-webhook-batch-max-size audit-webhook-batch-max-wait
        audit-webhook-batch-throttle-burst audit-webhook-batch-throttle-qps
        audit-webhook-config-file audit-webhook-initial-backoff audit-webhook-mode
        audit-webhook-truncate-max-batch-size audit-webhook-truncate-max-event-size
        audit-webhook-version authentication-token-webhook-cache-ttl
        authentication-token-webhook-version authorization-policy-file
        authorization-webhook-cache-authorized-ttl authorization-webhook-cache-unauthorized-ttl
        authorization-webhook-version coordinated-leadership-lease-duration
        coordinated-leadership-renew-deadline coordinated-leadership-retry-period
        cors-allowed-origins debug-socket-path default-not-ready-toleration-seconds
        default-unreachable-toleration-seconds default-watch-cache-size delete-collection-workers
        disabled-metrics egress-selector-config-file emulated-version endpoint-reconciler-type
        etcd-compaction-interval etcd-count-metric-poll-period etcd-db-metric-poll-interval
        etcd-healthcheck-timeout etcd-prefix etcd-readycheck-timeout etcd-servers-overrides
        external-hostname feature-gates goaway-chance kubelet-certificate-authority
        kubelet-client-certificate kubelet-client-key kubelet-port kubelet-preferred-address-types
        kubelet-read-only-port kubelet-timeout kubernetes-service-node-port
        lease-reuse-duration-seconds livez-grace-period log-flush-frequency
        log-json-info-buffer-size log-text-info-buffer-size max-connection-bytes-per-sec
        min-compatibility-version min-request-timeout oidc-signing-algs peer-advertise-ip
        peer-advertise-port peer-ca-file proxy-client-cert-file proxy-client-key-file
        requestheader-allowed-names requestheader-client-ca-file
        requestheader-extra-headers-prefix requestheader-group-headers requestheader-uid-headers
        requestheader-username-headers runtime-config service-account-jwks-uri
        service-account-max-token-expiration service-account-signing-endpoint
        show-hidden-metrics-for-version shutdown-delay-duration
        shutdown-watch-termination-grace-period storage-backend storage-initialization-timeout
        storage-media-type strict-transport-security-directives tls-curve-preferences
        tls-sni-cert-key tracing-config-file vmodule watch-cache-sizes",
};
