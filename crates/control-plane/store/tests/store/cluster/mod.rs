//! Multi-server tests: elections, forwarding, failures and membership changes.

mod etcd_api;
pub(crate) mod harness;
mod metrics;
mod recovery;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use coracle_store::{
    Embedded, Error, KeyRange, Kv, PutRequest, RangeRequest, Role, WatchMessage, WatchRequest, WatchStream,
};
use harness::{Cluster, Disk, get, only, put, until};
use tokio::time::Instant;

fn watch(from: i64) -> WatchRequest {
    let range = KeyRange::prefix("/");
    WatchRequest { start_revision: from, ..WatchRequest::new(range) }
}

/// Reads revisions `from..=to` from a watch: each once, in order.
async fn expect_revisions(stream: &mut WatchStream, from: i64, to: i64) {
    for expected in from..=to {
        let message = tokio::time::timeout(harness::TIMEOUT, stream.recv()).await.unwrap();
        let Some(Ok(WatchMessage::Events { revision, .. })) = message else { panic!("{message:?}") };
        assert_eq!(revision, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn three_servers_replicate_over_tls() {
    let mut cluster = Cluster::start_tls(3).await;
    cluster.leader().await;
    let mut last = 1;
    let mut streams = Vec::new();
    for member in cluster.members.values() {
        streams.push(member.watch(watch(2)).await.unwrap());
    }
    for round in 0..20 {
        for (id, member) in &cluster.members {
            let revision = put(member, &format!("/{id}"), &round.to_string()).await.unwrap();
            assert_eq!(revision, last + 1);
            last = revision;
            for reader in cluster.members.values() {
                let read = get(reader, &format!("/{id}")).await.unwrap();
                assert_eq!(read.unwrap(), round.to_string(), "a write should be visible on every member");
            }
        }
    }
    for stream in &mut streams {
        expect_revisions(stream, 2, last).await;
    }
    let ids: Vec<_> = cluster.members.values().map(|member| member.cluster_id()).collect();
    assert!(ids[0] != 0 && ids.iter().all(|id| *id == ids[0]));
    for member in cluster.members.values() {
        until(async || member.members().iter().all(|m| m.client_urls == [format!("http://m{}:2379", m.id)]))
            .await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_resume_after_the_leader_is_killed() {
    let mut cluster = Cluster::start(3, Disk::Files).await;
    for round in 0..3 {
        let leader = cluster.leader().await;
        put(&cluster.members[&leader], "/before", &round.to_string()).await.unwrap();
        cluster.kill(leader).await;
        let killed = Instant::now();
        let writer = cluster.any();
        // A write in flight when the leader died may have an unknown outcome, so retry.
        while put(&writer, "/after", &round.to_string()).await.is_err() {
            assert!(killed.elapsed() < harness::TIMEOUT, "writes did not resume");
        }
        assert_eq!(get(&writer, "/before").await.unwrap().unwrap(), round.to_string());
        let back = cluster.reopen(leader).await;
        back.ready(harness::TIMEOUT).await.unwrap();
        assert_eq!(get(&back, "/after").await.unwrap().unwrap(), round.to_string());
    }
    cluster.stop().await;
}

/// Writes through a member until told to stop; every write must succeed.
async fn write_loop(kv: Arc<Embedded>, name: String, stop: Arc<AtomicBool>, count: Arc<AtomicUsize>) {
    let mut i = 0;
    while !stop.load(Ordering::Relaxed) {
        put(&kv, &name, &i.to_string()).await.unwrap_or_else(|e| panic!("write {i} of {name}: {e}"));
        assert_eq!(get(&kv, &name).await.unwrap().unwrap(), i.to_string());
        count.fetch_add(1, Ordering::Relaxed);
        i += 1;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clean_stop_of_the_leader_fails_no_write() {
    let mut cluster = Cluster::start(3, Disk::Memory).await;
    let leader = cluster.leader().await;
    let stop = Arc::new(AtomicBool::new(false));
    let count = Arc::new(AtomicUsize::new(0));
    let followers = cluster.members.iter().filter(|(id, _)| **id != leader);
    let writers: Vec<_> = followers
        .flat_map(|(id, member)| (0..4).map(move |n| (format!("/{id}/{n}"), member.clone())))
        .map(|(name, kv)| tokio::spawn(write_loop(kv, name, stop.clone(), count.clone())))
        .collect();
    until(async || count.load(Ordering::Relaxed) > 200).await;
    let stopping = Instant::now();
    cluster.members[&leader].shutdown().await;
    println!("stopped in {:?}", stopping.elapsed());
    let then = count.load(Ordering::Relaxed);
    until(async || count.load(Ordering::Relaxed) > then + 200).await;
    stop.store(true, Ordering::Relaxed);
    for writer in writers {
        writer.await.unwrap();
    }
    cluster.members.remove(&leader);
    assert_ne!(cluster.leader().await, leader);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn transfers_leadership_on_request() {
    let mut cluster = Cluster::start(3, Disk::Memory).await;
    for to in [2, 3, 1, 1] {
        cluster.any().move_leader(to).await.unwrap();
        assert_eq!(cluster.leader().await, to);
        put(&cluster.members[&2], "/moved", &to.to_string()).await.unwrap();
    }
    assert_eq!(cluster.any().move_leader(9).await, Err(Error::MemberNotFound));
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn serves_requests_when_a_round_trip_exceeds_the_heartbeat_interval() {
    for latency_ms in [60, 100] {
        let mut cluster = Cluster::start_seeded(3, 1).await;
        let leader = cluster.leader().await;
        let term = cluster.members[&leader].term();

        // Without writes, only heartbeats renew the leader's lease.
        for id in cluster.members.keys() {
            cluster.fabric.set_latency(*id, Duration::from_millis(latency_ms));
        }
        tokio::time::sleep(Duration::from_secs(10)).await;

        for (id, member) in &cluster.members {
            put(member, "/a", &id.to_string()).await.unwrap();
            assert_eq!(get(member, "/a").await.unwrap(), Some(id.to_string()));
            assert_eq!(member.term(), term, "there should have been no election");
        }

        cluster.kill(leader).await;
        cluster.leader().await;
        put(&cluster.any(), "/a", "after the failover").await.unwrap();
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn leader_with_a_slow_link_hands_over() {
    let mut cluster = Cluster::start_seeded(3, 1).await;
    let slow = cluster.leader().await;
    let follower = cluster.members[&cluster.follower().await].clone();

    // The heartbeats arrive often enough to prevent an election, but too late to renew the lease.
    cluster.fabric.set_latency(slow, Duration::from_millis(550));
    tokio::time::sleep(Duration::from_secs(15)).await;

    put(&follower, "/a", "1").await.unwrap();
    assert_ne!(follower.leader(), Some(slow));
    cluster.stop().await;
}

/// Runs in virtual time, because a stalled machine could trigger an election and change the term.
#[tokio::test(start_paused = true)]
async fn minority_rejects_requests_and_rejoins() {
    let mut cluster = Cluster::start_seeded(3, 1).await;
    let leader = cluster.leader().await;
    put(&cluster.any(), "/a", "1").await.unwrap();
    let others: Vec<u64> = cluster.members.keys().copied().filter(|id| *id != leader).collect();
    cluster.fabric.partition(&[leader], &others);
    let alone = cluster.members[&leader].clone();
    let (written, read) = tokio::join!(put(&alone, "/lost", "1"), get(&alone, "/a"));
    assert!(matches!(written, Err(Error::NoLeader | Error::Timeout | Error::LeaderChanged)), "{written:?}");
    assert!(matches!(read, Err(Error::NoLeader | Error::Timeout)), "{read:?}");
    assert_eq!(put(&alone, "/lost", "2").await, Err(Error::NoLeader), "the member should have stepped down");
    let serializable = RangeRequest { serializable: true, ..RangeRequest::new(KeyRange::prefix("/a")) };
    assert_eq!(alone.range(serializable).await.unwrap().kvs.len(), 1, "serializable reads should still work");
    let majority = cluster.members[&others[0]].clone();
    put(&majority, "/a", "2").await.unwrap();
    cluster.fabric.heal();
    alone.ready(harness::TIMEOUT).await.unwrap();
    assert_eq!(get(&alone, "/a").await.unwrap().unwrap(), "2");
    assert_eq!(get(&alone, "/lost").await.unwrap(), None, "a rejected write should not be applied");
    put(&alone, "/a", "3").await.unwrap();
    assert_eq!(get(&majority, "/a").await.unwrap().unwrap(), "3");
    let term = majority.term();
    drop((alone, majority));
    // A partitioned follower does not disrupt the leader when it rejoins.
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    let rest: Vec<u64> = cluster.members.keys().copied().filter(|id| *id != follower).collect();
    cluster.fabric.partition(&[follower], &rest);
    tokio::time::sleep(Duration::from_secs(2)).await;
    cluster.fabric.heal();
    cluster.members[&follower].ready(harness::TIMEOUT).await.unwrap();
    assert_eq!((cluster.leader().await, cluster.members[&leader].term()), (leader, term));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn five_servers_survive_the_loss_of_two() {
    let mut cluster = Cluster::start(5, Disk::Memory).await;
    for round in 0..2 {
        let leader = cluster.leader().await;
        cluster.kill(leader).await;
        let writer = cluster.any();
        until(async || put(&writer, "/a", &round.to_string()).await.is_ok()).await;
    }
    for member in cluster.members.values() {
        assert_eq!(get(member, "/a").await.unwrap().unwrap(), "1");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn recovers_after_all_members_restart() {
    let mut cluster = Cluster::start(3, Disk::Files).await;
    let mut last = 0;
    for round in 0..3 {
        for i in 0..50 {
            last = put(&cluster.any(), &format!("/{i}"), &round.to_string()).await.unwrap();
        }
        if round == 1 {
            cluster.stop().await;
        } else {
            for id in 1..=3 {
                cluster.kill(id).await;
            }
        }
        for id in 1..=3 {
            cluster.reopen(id).await;
        }
        for member in cluster.members.values() {
            member.ready(harness::TIMEOUT).await.unwrap();
            assert_eq!(member.status().await.unwrap().revision, last);
            assert_eq!(get(member, "/49").await.unwrap().unwrap(), round.to_string());
        }
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn offline_member_catches_up_from_log() {
    let mut cluster = Cluster::start(3, Disk::Files).await;
    let offline = cluster.follower().await;
    cluster.kill(offline).await;
    let begin = put(&cluster.any(), "/", "").await.unwrap();
    let puts = (0..2_000).map(|i| {
        let kv = cluster.any();
        async move { put(&kv, &format!("/{i}"), "v").await.unwrap() }
    });
    let last = futures::future::join_all(puts).await.into_iter().max().unwrap();
    let back = cluster.reopen(offline).await;
    let mut stream = back.watch(watch(begin)).await.unwrap();
    back.ready(harness::TIMEOUT).await.unwrap();
    assert_eq!(back.status().await.unwrap().revision, last);
    // A snapshot would have ended the watch.
    expect_revisions(&mut stream, begin, last).await;
    drop(back);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_is_far_behind_gets_a_snapshot() {
    for disk in [Disk::Memory, Disk::Files] {
        let mut cluster = Cluster::start(3, disk).await;
        let offline = cluster.follower().await;
        let lease = cluster.any().lease_grant(0, 600).await.unwrap().id;
        let mut rest: Vec<u64> = cluster.members.keys().copied().collect();
        rest.retain(|id| *id != offline);
        cluster.fabric.partition(&[offline], &rest);
        let writer = cluster.members[&rest[0]].clone();
        let leased = PutRequest { lease, ..PutRequest::new("/leased", "v") };
        writer.txn(only(leased)).await.unwrap();
        let missed = writer.status().await.unwrap().applied_index;
        // Write more than the log retains.
        let value = "x".repeat(1024 * 1024);
        for batch in 0..12 {
            for i in 0..10 {
                let key = if i == 9 { "/same" } else { "/big" };
                // A large write can delay heartbeats enough to trigger an election, so retry.
                until(async || put(&writer, key, &value[batch..]).await.is_ok()).await;
            }
        }
        let revision = writer.status().await.unwrap().revision;
        // The log is retained while the connection may still recover.
        until(async || rest.iter().all(|id| cluster.members[id].purged_index() > Some(missed))).await;
        let mut progress = cluster.members[&offline].watch_member_progress();
        let mut arriving =
            tokio::spawn(
                async move { progress.wait_for(|progress| progress.snapshot_bytes > 0).await.is_ok() },
            );
        cluster.fabric.heal();
        assert!(tokio::time::timeout(harness::TIMEOUT, &mut arriving).await.unwrap().unwrap());
        let behind = cluster.members[&offline].clone();
        behind.ready(harness::TIMEOUT).await.unwrap();
        assert_eq!(behind.status().await.unwrap().revision, revision);
        let range = |serializable| RangeRequest { serializable, ..RangeRequest::new(KeyRange::prefix("/")) };
        let here = behind.range(range(true)).await.unwrap();
        let there = writer.range(range(false)).await.unwrap();
        assert_eq!(here, there);
        let mut stream = behind.watch(watch(revision - 20)).await.unwrap();
        expect_revisions(&mut stream, revision - 20, revision).await;
        // It can become the leader with the restored state.
        writer.move_leader(offline).await.unwrap();
        put(&writer, "/after", "1").await.unwrap();
        writer.lease_revoke(lease).await.unwrap();
        assert_eq!(get(&behind, "/leased").await.unwrap(), None);
        drop((writer, behind));
        if disk == Disk::Files {
            cluster.kill(offline).await;
            let back = cluster.reopen(offline).await;
            back.ready(harness::TIMEOUT).await.unwrap();
            assert_eq!(get(&back, "/after").await.unwrap().unwrap(), "1");
        }
        cluster.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn adds_and_removes_members() {
    let mut cluster = Cluster::start(3, Disk::Files).await;
    let first = cluster.any();
    assert_eq!(first.member_add(Some(2), "again", "new:1").await, Err(Error::MemberExists));
    assert_eq!(first.member_add(None, "again", "m2:1").await.err(), Some(Error::PeerUrlExists));
    assert_eq!(first.member_promote(2).await, Err(Error::NotLearner));
    assert_eq!(first.member_promote(99).await, Err(Error::MemberNotFound));
    assert_eq!(first.member_remove(99).await, Err(Error::MemberNotFound));

    // An unstarted member cannot be promoted.
    let added = first.member_add(None, "absent", "absent:1").await.unwrap();
    assert!(added.is_learner && added.id != 0);
    assert_eq!(first.member_promote(added.id).await, Err(Error::LearnerNotReady));
    first.member_update(added.id, "elsewhere:1").await.unwrap();
    assert_eq!(first.member_update(added.id, "m1:1").await, Err(Error::PeerUrlExists));
    let found = first.members().into_iter().find(|member| member.id == added.id).unwrap();
    assert_eq!((found.peer_address.as_str(), found.name.as_str()), ("elsewhere:1", "absent"));
    first.member_remove(added.id).await.unwrap();
    assert_eq!(first.members().len(), 3);
    drop(first);

    // A lost member is replaced.
    let lost = cluster.follower().await;
    cluster.kill(lost).await;
    put(&cluster.any(), "/a", "1").await.unwrap();
    cluster.any().member_remove(lost).await.unwrap();
    cluster.join(7).await;
    let learner = cluster.members[&7].clone();
    let mut progress = learner.watch_member_progress();
    progress.wait_for(|progress| progress.role == Role::Learner).await.unwrap();
    assert_eq!(get(&learner, "/a").await.unwrap().unwrap(), "1", "a learner reads through the leader");
    put(&learner, "/a", "2").await.unwrap();
    cluster.promote(7).await;
    progress.wait_for(|progress| progress.role == Role::Voter).await.unwrap();
    drop((learner, progress));

    // The leader can be removed, and learns of it.
    let leader = cluster.leader().await;
    let gone = cluster.members[&leader].clone();
    gone.member_remove(leader).await.unwrap();
    cluster.members.remove(&leader);
    until(async || get(&gone, "/a").await == Err(Error::MemberRemoved)).await;
    until(async || gone.watch_member_progress().borrow().role == Role::Removed).await;
    put(&cluster.any(), "/a", "3").await.unwrap();
    assert_eq!(cluster.any().members().len(), 2);
    gone.shutdown().await;

    // With two voters, the quorum is two.
    let follower = cluster.follower().await;
    let leader = cluster.leader().await;
    cluster.kill(follower).await;
    let refused = removal_error(&cluster.members[&leader], leader).await;
    assert!(matches!(refused, Error::NotEnoughStarted | Error::NoLeader), "{refused}");
    cluster.reopen(follower).await.ready(harness::TIMEOUT).await.unwrap();
    cluster.stop().await;
}

/// Tries to remove the last healthy member and returns the error.
async fn removal_error(kv: &Embedded, id: u64) -> Error {
    tokio::time::sleep(Duration::from_secs(4)).await;
    kv.member_remove(id).await.unwrap_err()
}

#[tokio::test(flavor = "multi_thread")]
async fn offline_member_detects_its_removal() {
    let mut cluster = Cluster::start(3, Disk::Files).await;
    let offline = cluster.follower().await;
    cluster.kill(offline).await;
    cluster.any().member_remove(offline).await.unwrap();
    let back = cluster.reopen(offline).await;
    until(async || put(&back, "/a", "1").await == Err(Error::MemberRemoved)).await;
    cluster.members.remove(&offline);
    back.shutdown().await;
    put(&cluster.any(), "/a", "1").await.unwrap();
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_members_of_another_cluster() {
    let mut one = Cluster::start(1, Disk::Memory).await;
    let mut other = Cluster::start_on_same_network(&one, 4).await;
    // Member 5 of the second cluster listens at the address that the first cluster has for its own member 5.
    other.join(5).await;
    other.promote(5).await;
    put(&other.any(), "/theirs", "1").await.unwrap();
    one.any().member_add(Some(5), "five", "m5:1").await.unwrap();
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert_eq!(one.any().member_promote(5).await, Err(Error::LearnerNotReady));
    assert_eq!(get(&other.members[&5], "/theirs").await.unwrap().unwrap(), "1");
    assert_ne!(one.any().cluster_id(), other.members[&5].cluster_id());
    one.stop().await;
    other.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lease_ttl_survives_leader_change() {
    let mut cluster = Cluster::start(3, Disk::Memory).await;
    let kv = cluster.members[&cluster.follower().await].clone();
    let lease = kv.lease_grant(0, 100).await.unwrap().id;
    let kept = kv.lease_grant(0, 100).await.unwrap().id;
    for (key, lease) in [("/lease", lease), ("/kept", kept)] {
        kv.txn(only(PutRequest { lease, ..PutRequest::new(key, "v") })).await.unwrap();
    }
    cluster.clock.advance(Duration::from_secs(60));
    assert_eq!(kv.lease_remaining(lease).await.unwrap(), (100, 40));
    let leader = cluster.leader().await;
    cluster.members[&leader].clone().shutdown().await;
    cluster.members.remove(&leader);
    let (granted, left) = kv.lease_remaining(lease).await.unwrap();
    assert!(granted == 100 && (40..=41).contains(&left), "{left}");
    assert_eq!(kv.lease_keep_alive(kept).await.unwrap().ttl_s, 100);
    let mut stream = kv.watch(watch(0)).await.unwrap();
    cluster.clock.advance(Duration::from_secs(42));
    let message = tokio::time::timeout(harness::TIMEOUT, stream.recv()).await.unwrap();
    let Some(Ok(WatchMessage::Events { events, .. })) = message else { panic!("{message:?}") };
    assert_eq!(events[0].kv.key, "/lease");
    assert_eq!(kv.lease_keep_alive(lease).await, Err(Error::LeaseNotFound));
    assert_eq!(get(&kv, "/kept").await.unwrap().unwrap(), "v");
    drop(kv);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lease_ttl_drift_is_bounded_after_leader_failure() {
    let mut cluster = Cluster::start(3, Disk::Memory).await;
    let leader = cluster.leader().await;
    let kv = cluster.members[&cluster.follower().await].clone();
    let lease = kv.lease_grant(0, 3_600).await.unwrap().id;
    // Query the leader: a follower may not have applied even the grant yet.
    let applied = async || cluster.members[&leader].status().await.unwrap().applied_index;
    let before = applied().await;
    cluster.clock.advance(Duration::from_secs(1_000));
    // The leader checkpoints the remaining TTL in a separate entry.
    until(async || applied().await > before).await;
    cluster.kill(leader).await;
    let (granted, left) = kv.lease_remaining(lease).await.unwrap();
    assert!(granted == 3_600 && (2_600..=2_601).contains(&left), "{left}");
    drop(kv);
    cluster.stop().await;
}

/// Runs a scenario in virtual time and returns a timed trace of its events.
async fn run_scenario(seed: u64) -> Vec<String> {
    let begin = Instant::now();
    let mut trace = Vec::new();
    let mut cluster = Cluster::start_seeded(3, seed).await;
    for round in 0..3 {
        let leader = cluster.leader().await;
        trace.push(format!("{:?} {leader} leads in term {}", begin.elapsed(), cluster.any().term()));
        let others: Vec<u64> = cluster.members.keys().copied().filter(|id| *id != leader).collect();
        cluster.fabric.partition(&[leader], &others);
        let writer = cluster.members[&others[round % 2]].clone();
        while put(&writer, "/a", &round.to_string()).await.is_err() {}
        trace.push(format!("{:?} written", begin.elapsed()));
        cluster.fabric.heal();
        cluster.members[&leader].ready(harness::TIMEOUT).await.unwrap();
        trace.push(format!("{:?} healed", begin.elapsed()));
    }
    cluster.stop().await;
    trace
}

/// Simulations rely on this: on one thread, the seed alone determines the run.
#[test]
fn a_seed_replays_exactly() {
    let run = |seed| {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().start_paused(true).build().unwrap();
        runtime.block_on(run_scenario(seed))
    };
    let traces: Vec<_> = (1..=4).map(|seed| (run(seed), run(seed))).collect();
    for (one, again) in &traces {
        assert_eq!(one, again);
    }
    assert!(
        traces.iter().any(|(story, _)| *story != traces[0].0),
        "different seeds should produce different traces: {traces:?}"
    );
}
