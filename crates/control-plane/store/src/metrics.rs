//! The embedded store's metrics. Those that etcd also has use its names, labels and buckets, so that its alerts
//! and dashboards work.

use coracle_metrics::{buckets, metrics};

/// From 1 ms to about 8 s.
const DISK_BUCKETS_S: [f64; 14] = buckets::exponential(0.001, 2.0);
/// From 0.1 ms to about 3 s.
const ROUND_TRIP_BUCKETS_S: [f64; 16] = buckets::exponential(0.0001, 2.0);

metrics! {
    /// A member's state at the time of a scrape.
    pub(crate) struct MemberMetrics {
        /// Always 1. The label is this member's ID, as in the `To` and `From` labels of its peers.
        pub(crate) id: Gauge("etcd_server_id", ["server_id"]),
        /// Whether this member is in contact with a leader, or leads with the support of a majority.
        pub(crate) has_leader: Gauge("etcd_server_has_leader", []),
        /// Whether this member leads with the support of a majority.
        pub(crate) is_leader: Gauge("etcd_server_is_leader", []),
        /// Whether this member is a learner.
        pub(crate) is_learner: Gauge("etcd_server_is_learner", []),
        /// Whether this member is in contact with a leader that a majority of the voters supports.
        pub(crate) quorum_available: Gauge("coracle_store_quorum_available", []),
        /// Number of voters and learners in the membership, whether they are reachable or not.
        pub(crate) members: Gauge("coracle_store_members", ["role"]),
        /// Number of Raft log entries that this member knows to be committed.
        pub(crate) committed: Counter("etcd_server_proposals_committed_total", []),
        /// Number of Raft log entries that this member has applied.
        pub(crate) applied: Counter("etcd_server_proposals_applied_total", []),
        /// Size of the state file in bytes.
        pub(crate) db_bytes: Gauge("etcd_mvcc_db_total_size_in_bytes", []),
        /// Size of the keys, values and history in the state file in bytes.
        pub(crate) db_bytes_in_use: Gauge("etcd_mvcc_db_total_size_in_use_in_bytes", []),
        /// State file size in bytes above which writes are rejected. Absent if there is no quota.
        pub(crate) quota_bytes: Gauge("etcd_server_quota_backend_bytes", []),
        /// Newest revision of the keyspace.
        pub(crate) revision: Gauge("etcd_debugging_mvcc_current_revision", []),
        /// Revision of the last compaction.
        pub(crate) compact_revision: Gauge("etcd_debugging_mvcc_compact_revision", []),
    }
}

metrics! {
    /// Consensus events.
    pub(crate) struct ConsensusMetrics {
        /// Number of times that this member has learned of a new leader.
        pub(crate) leader_changes: Counter("etcd_server_leader_changes_seen_total", []),
        /// Number of writes received by this member that are waiting for consensus.
        pub(crate) proposals_pending: Gauge("etcd_server_proposals_pending", []),
        /// Number of writes received by this member that were rejected or timed out before reaching consensus.
        pub(crate) proposals_failed: Counter("etcd_server_proposals_failed_total", []),
    }
}

metrics! {
    /// Disk latency.
    pub(crate) struct DiskMetrics {
        /// Time in seconds to write and sync a batch of entries to the Raft log.
        pub(crate) log_commit: Histogram("etcd_disk_wal_fsync_duration_seconds", [], &DISK_BUCKETS_S),
        /// Time in seconds to write and sync a batch of changes to the state file.
        pub(crate) state_commit: Histogram("etcd_disk_backend_commit_duration_seconds", [], &DISK_BUCKETS_S),
    }
}

metrics! {
    /// Traffic with other members, labeled with their hexadecimal IDs.
    pub(crate) struct PeerMetrics {
        /// Bytes sent to a peer.
        pub(crate) sent_bytes: Counter("etcd_network_peer_sent_bytes_total", ["To"]),
        /// Bytes received from a peer.
        pub(crate) received_bytes: Counter("etcd_network_peer_received_bytes_total", ["From"]),
        /// Number of failures to connect or write to a peer.
        pub(crate) send_failures: Counter("etcd_network_peer_sent_failures_total", ["To"]),
        /// Number of failures to read from a peer.
        pub(crate) receive_failures: Counter("etcd_network_peer_received_failures_total", ["From"]),
        /// Round-trip time in seconds of the probes between the leader and the other members.
        pub(crate) round_trip:
            Histogram("etcd_network_peer_round_trip_time_seconds", ["To"], &ROUND_TRIP_BUCKETS_S),
    }
}

metrics! {
    /// Calls of the etcd API.
    pub(crate) struct GrpcMetrics {
        /// Number of etcd API calls that have started.
        pub(crate) started: Counter("grpc_server_started_total", ["grpc_method", "grpc_service", "grpc_type"]),
        /// Number of etcd API calls that have ended.
        pub(crate) handled:
            Counter("grpc_server_handled_total", ["grpc_code", "grpc_method", "grpc_service", "grpc_type"]),
        /// Duration of etcd API calls in seconds.
        pub(crate) duration: Histogram(
            "grpc_server_handling_seconds",
            ["grpc_method", "grpc_service", "grpc_type"],
            &buckets::DEFAULT,
        ),
        /// Bytes of messages received from etcd API clients.
        pub(crate) received_bytes: Counter("etcd_network_client_grpc_received_bytes_total", []),
        /// Bytes of messages sent to etcd API clients.
        pub(crate) sent_bytes: Counter("etcd_network_client_grpc_sent_bytes_total", []),
    }
}

impl PeerMetrics {
    /// Removes the series of all peers except `members`.
    pub(crate) fn retain(&self, members: &[String]) {
        let is_member = |[id]: [&str; 1]| members.iter().any(|member| member == id);
        for counter in [&self.sent_bytes, &self.received_bytes, &self.send_failures, &self.receive_failures] {
            counter.retain(is_member);
        }
        self.round_trip.retain(is_member);
    }
}

/// A member's ID as a label value.
pub(crate) fn member_label(id: u64) -> String {
    format!("{id:x}")
}
