//! Cluster resets and restores: the new cluster has all the data, and the old members are fenced off.

use coracle_store::{Error, Kv, OpenError, Role, snapshot};

use super::harness::{Cluster, Disk, get, put, until};

/// Checks a cluster whose member 1 has just replaced the cluster of members 1 to 3.
async fn assert_replaced(mut cluster: Cluster) {
    let survivor = cluster.any();
    assert_eq!(survivor.members().len(), 1);
    put(&survivor, "/after", "2").await.unwrap();

    cluster.join(4).await;
    cluster.promote(4).await;
    assert_eq!(get(&cluster.members[&4], "/before").await.unwrap().unwrap(), "1");
    assert_eq!(cluster.members[&4].hash().await.unwrap(), survivor.hash().await.unwrap());

    // Together, the old members would be a quorum of the old cluster.
    let old = [cluster.open(2, false).await, cluster.open(3, false).await];
    for member in &old {
        until(async || member.watch_member_progress().borrow().role == Role::Removed).await;
        assert_eq!(put(member, "/split", "1").await, Err(Error::MemberRemoved));
    }
    assert_eq!(get(&survivor, "/after").await.unwrap().unwrap(), "2");
    cluster.stop().await;
    assert!(matches!(cluster.try_open(2, |_| {}).await, Err(OpenError::Removed { .. })));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reset_keeps_the_data_and_fences_off_old_members() {
    let mut cluster = Cluster::start(3, Disk::Files).await;
    let revision = put(&cluster.any(), "/before", "1").await.unwrap();
    get(&cluster.members[&1], "/before").await.unwrap();
    cluster.stop().await;
    let survivor = cluster.try_open(1, |config| config.cluster_reset = true).await.unwrap();
    assert!(survivor.status().await.unwrap().compact_revision > revision + 1_000_000);
    assert_replaced(cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_keeps_the_data_and_fences_off_old_members() {
    let mut cluster = Cluster::start(3, Disk::Files).await;
    put(&cluster.any(), "/before", "1").await.unwrap();
    get(&cluster.members[&1], "/before").await.unwrap();
    cluster.stop().await;
    let stopped = coracle_store::snapshot_stopped_store(&cluster.dir(1)).await.unwrap();
    let bytes = stopped.bytes;
    let source = stopped.into_reader();
    let dir = cluster.dir(1);
    std::fs::remove_dir_all(&dir).unwrap();
    let restore =
        move || snapshot::restore(&dir, source, bytes, &dir, snapshot::RestoreOptions::default(), |_| {});
    tokio::task::spawn_blocking(restore).await.unwrap().unwrap();
    cluster.open(1, false).await;
    assert_replaced(cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_store_lists_its_keys_after_its_snapshot_is_sent() {
    let mut cluster = Cluster::start(1, Disk::Files).await;
    put(&cluster.any(), "/key", "1").await.unwrap();
    cluster.stop().await;
    let mut stopped = coracle_store::snapshot_stopped_store(&cluster.dir(1)).await.unwrap();
    while stopped.chunks.recv().await.is_some() {}
    assert_eq!(stopped.keys("/key").unwrap(), [b"/key"]);
}
