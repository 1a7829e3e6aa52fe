//! The metrics of a cluster that loses its quorum and a member.

use std::sync::Arc;

use coracle_metrics::Registry;
use coracle_store::Embedded;

use super::harness::{Cluster, Disk, put, until};

const QUORUM: &str = "coracle_store_quorum_available";
const HAS_LEADER: &str = "etcd_server_has_leader";

/// The value of a series; `None` if it is absent.
async fn value(member: &Arc<Embedded>, series: &str) -> Option<f64> {
    let registry = Registry::default();
    let _registration = member.register_metrics(&registry);
    let text = registry.scrape(Some("component=etcd")).await.unwrap();
    text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
}

async fn until_equal(member: &Arc<Embedded>, series: &str, expected: f64) {
    until(async || value(member, series).await == Some(expected)).await;
}

async fn until_positive(member: &Arc<Embedded>, series: &str) {
    until(async || value(member, series).await > Some(0.0)).await;
}

#[tokio::test(start_paused = true)]
async fn metrics_report_quorum_loss_and_forget_removed_peers() {
    let mut cluster = Cluster::start_seeded(5, 1).await;
    let leader_id = cluster.leader().await;
    let follower_id = cluster.follower().await;
    let leader = cluster.members[&leader_id].clone();
    let follower = cluster.members[&follower_id].clone();
    let others: Vec<u64> =
        cluster.members.keys().copied().filter(|id| ![leader_id, follower_id].contains(id)).collect();
    let gone_id = others[0];
    let gone = cluster.members[&others[0]].clone();
    for (member, is_leader) in [(&leader, 1.0), (&follower, 0.0)] {
        until_equal(member, QUORUM, 1.0).await;
        until_equal(member, "etcd_server_is_leader", is_leader).await;
        until_equal(member, "coracle_store_members{role=\"voter\"}", 5.0).await;
        until_positive(member, "etcd_server_leader_changes_seen_total").await;
    }
    let sent = format!("etcd_network_peer_sent_bytes_total{{To=\"{gone_id}\"}}");
    until_positive(&leader, &sent).await;
    until_positive(&gone, &format!("etcd_network_peer_received_bytes_total{{From=\"{leader_id}\"}}")).await;
    until_positive(&gone, &format!("etcd_network_peer_round_trip_time_seconds_count{{To=\"{leader_id}\"}}"))
        .await;

    // The leader retains one follower, which is not enough.
    for id in &others {
        let rest: Vec<u64> = cluster.members.keys().copied().filter(|other| other != id).collect();
        cluster.fabric.partition(&[*id], &rest);
    }
    for member in [&leader, &follower, &gone] {
        until_equal(member, QUORUM, 0.0).await;
    }
    until_equal(&leader, HAS_LEADER, 0.0).await;
    until_equal(&gone, HAS_LEADER, 0.0).await;
    until_positive(&leader, &format!("etcd_network_peer_sent_failures_total{{To=\"{gone_id}\"}}")).await;
    put(&leader, "/lost", "1").await.unwrap_err();
    assert_eq!(value(&leader, "etcd_server_proposals_failed_total").await, Some(1.0));
    assert_eq!(value(&leader, "etcd_server_proposals_pending").await, Some(0.0));

    cluster.fabric.heal();
    until_equal(&follower, QUORUM, 1.0).await;
    until(async || {
        // An attempt whose outcome is unknown may have succeeded.
        let _ = leader.member_remove(gone_id).await;
        leader.members().len() == 4
    })
    .await;
    assert_eq!(value(&leader, &sent).await, None);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_report_disk_activity() {
    let mut cluster = Cluster::start(1, Disk::Files).await;
    let member = cluster.any();
    for series in
        ["etcd_disk_wal_fsync_duration_seconds_count", "etcd_disk_backend_commit_duration_seconds_count"]
    {
        let before = value(&member, series).await;
        put(&member, "/a", "1").await.unwrap();
        // This flushes the state file.
        member.defragment().await.unwrap();
        assert!(value(&member, series).await > before, "{series}");
    }
    assert!(value(&member, "etcd_mvcc_db_total_size_in_use_in_bytes").await > Some(0.0));
    assert_eq!(value(&member, "etcd_server_quota_backend_bytes").await, None);
    assert_eq!(value(&member, QUORUM).await, Some(1.0));
    cluster.stop().await;
}
