//! Cluster membership: bootstrap, changes during faults, and verifying recovery.

use std::{rc::Rc, time::Duration};

use coracle_store::{Error, HashKv, Kv, MemberInfo};
use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::IndexedRandom};
use tokio::time::{Instant, sleep, timeout};

use super::{
    clients::invoke,
    node::Node,
    world::{HostCommand, Phase, World},
};
use crate::support::{
    entropy::mix,
    history::{CallOutcome, ClientOp, FinalState},
};

/// Timeout for one membership request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Timeout for bootstrap, and for each step of recovery.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(40);

/// Bootstraps a cluster from the first `servers` machines.
pub(crate) async fn assemble(world: &Rc<World>, servers: usize) {
    let first = world.nodes[0].clone();
    for node in &world.nodes[1..servers] {
        if !add(world, &first, node, RECOVERY_TIMEOUT).await
            || !promote(world, &first, node, RECOVERY_TIMEOUT).await
        {
            return world.fail(format!("{} failed to join the cluster", node.host));
        }
    }
}

/// Adds a machine's member through another member.
async fn add(world: &World, by: &Node, node: &Node, limit: Duration) -> bool {
    let deadline = Instant::now() + limit;
    while Instant::now() < deadline {
        let id = node.member.get();
        let host = node.host.clone();
        let address = node.address();
        let added = by.with_store(move |store| {
            Box::pin(
                async move { store.member_add(Some(id), &host, &address).await.map_err(|e| e.to_string()) },
            )
        });
        let added = timeout(REQUEST_TIMEOUT, added).await.ok().flatten();
        world.note(format_args!("add {} by {}: {added:?}", node.host, by.host));
        // An earlier attempt may have succeeded.
        if is_member(world, node.member.get()).await == Some(true) {
            return true;
        }
        sleep(RETRY_DELAY).await;
    }
    false
}

async fn promote(world: &World, by: &Node, node: &Node, limit: Duration) -> bool {
    let deadline = Instant::now() + limit;
    while Instant::now() < deadline {
        let id = node.member.get();
        let promoted = by.with_store(move |store| {
            Box::pin(async move { store.member_promote(id).await.map_err(|e| e.to_string()) })
        });
        let promoted = timeout(REQUEST_TIMEOUT, promoted).await.ok().flatten();
        world.note(format_args!("promote {} by {}: {promoted:?}", node.host, by.host));
        if members(world).await.is_some_and(|all| all.iter().any(|member| member.id == id && member.is_voter))
        {
            return true;
        }
        sleep(RETRY_DELAY).await;
    }
    false
}

/// The member list, from a member that has just done a linearizable read.
async fn members(world: &World) -> Option<Vec<MemberInfo>> {
    for node in world.nodes.iter().filter(|node| node.is_up()) {
        let request = node.with_store(|store| {
            Box::pin(async move {
                let up_to_date = store.range(coracle_store::RangeRequest {
                    count_only: true,
                    ..coracle_store::RangeRequest::new(coracle_store::KeyRange::prefix("r/"))
                });
                up_to_date.await.ok().map(|_| store.members())
            })
        });
        if let Ok(Some(Some(members))) = timeout(REQUEST_TIMEOUT, request).await
            && !members.is_empty()
        {
            return Some(members);
        }
    }
    None
}

async fn is_member(world: &World, id: u64) -> Option<bool> {
    Some(members(world).await?.iter().any(|member| member.id == id))
}

/// Occasionally replaces a member during faults: removes it, and re-adds its machine with empty disks as a
/// new member.
pub(crate) async fn replace_members(world: Rc<World>) {
    let mut rng = SmallRng::seed_from_u64(mix(world.seed ^ 0xadd));
    let mut fresh = 100;
    while world.phase.get() == Phase::Faults {
        sleep(Duration::from_millis(rng.random_range(500..3_000))).await;
        let Some(members) = members(&world).await else { continue };
        let Some(member) = members.choose(&mut rng) else { continue };
        let Some(node) = world.nodes.iter().find(|node| node.member.get() == member.id) else { continue };
        if !remove(&world, &mut rng, member.id).await {
            continue;
        }
        fresh += 1;
        world.host_commands.borrow_mut().push_back(HostCommand::Replace { node: node.index, member: fresh });
        while node.member.get() != fresh {
            sleep(RETRY_DELAY).await;
        }
        rejoin(&world, &mut rng, node).await;
    }
}

/// Tries to remove a member. Returns whether it is confirmed to be removed.
async fn remove(world: &World, rng: &mut SmallRng, id: u64) -> bool {
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    let mut may_happen = false;
    for attempt in 0.. {
        if Instant::now() > deadline || (attempt >= 3 && !may_happen) {
            return false;
        }
        let others: Vec<&Rc<Node>> =
            world.nodes.iter().filter(|node| node.is_up() && node.member.get() != id).collect();
        if let Some(by) = others.choose(rng) {
            let removed = by.with_store(move |store| Box::pin(async move { store.member_remove(id).await }));
            let removed = timeout(REQUEST_TIMEOUT, removed).await.ok().flatten();
            world.note(format_args!("remove {id} by {}: {removed:?}", by.host));
            // After any other result, the removal may still take effect.
            may_happen |= !matches!(removed, Some(Err(Error::NotEnoughStarted)));
            if is_member(world, id).await == Some(false) {
                return true;
            }
        }
        sleep(RETRY_DELAY).await;
    }
    false
}

/// Adds a machine's new member and makes it a voter, however long that takes.
async fn rejoin(world: &World, rng: &mut SmallRng, node: &Node) {
    let deadline = Instant::now() + 3 * RECOVERY_TIMEOUT;
    while Instant::now() < deadline {
        let others: Vec<&Rc<Node>> =
            world.nodes.iter().filter(|other| other.is_up() && other.index != node.index).collect();
        let limit = Duration::from_secs(2);
        if let Some(by) = others.choose(rng)
            && add(world, by, node, limit).await
            && promote(world, by, node, limit).await
        {
            return;
        }
        sleep(RETRY_DELAY).await;
    }
    world.fail(format!("{} failed to rejoin the cluster", node.host));
}

/// After all faults have healed, waits until every member serves, all leases have expired and all members
/// have caught up. Then records their state.
pub(crate) async fn recover(world: &Rc<World>) {
    for node in &world.nodes {
        if !serves(world, node).await {
            return world.fail(format!("{} is not serving after all faults healed", node.host));
        }
    }
    let Some(end) = await_lease_expiry(world).await else {
        return world.fail("the cluster did not converge after all faults healed".into());
    };
    for node in &world.nodes {
        let deadline = Instant::now() + RECOVERY_TIMEOUT;
        while node.observed() < end && Instant::now() < deadline {
            sleep(RETRY_DELAY).await;
        }
        let everything =
            ClientOp::Read { range: coracle_store::KeyRange::prefix(""), revision: 0, serializable: true };
        let CallOutcome::Done { revision, seen, .. } = invoke(world, node, everything).await else {
            return world.fail(format!("failed to read the state of {}", node.host));
        };
        let hashed = node.with_store(move |store| Box::pin(async move { store.hash_kv(revision).await }));
        let Some(Ok(HashKv { hash, .. })) = hashed.await else {
            return world.fail(format!("failed to hash the state of {}", node.host));
        };
        let final_state = FinalState { member: node.member.get(), revision, kvs: seen, hash };
        world.with_history(|history| history.final_states.push(final_state));
    }
}

/// Waits until a member accepts a write.
async fn serves(world: &World, node: &Node) -> bool {
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    let mut tries = 0;
    while Instant::now() < deadline {
        if node.is_up() {
            tries += 1;
            let value = format!("healed-{}-{tries}", node.host);
            let put = ClientOp::Put { key: format!("healed/{}", node.host), value, lease: 0 };
            if let CallOutcome::Done { .. } = invoke(world, node, put).await {
                return true;
            }
        }
        sleep(RETRY_DELAY).await;
    }
    false
}

/// Waits until no key is attached to a lease, and returns the revision at that point.
async fn await_lease_expiry(world: &World) -> Option<i64> {
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    while Instant::now() < deadline {
        let everything =
            ClientOp::Read { range: coracle_store::KeyRange::prefix(""), revision: 0, serializable: false };
        let response = invoke(world, &world.nodes[0], everything).await;
        if let CallOutcome::Done { revision, seen, .. } = response
            && seen.iter().all(|kv| kv.lease == 0)
        {
            return Some(revision);
        }
        sleep(RETRY_DELAY).await;
    }
    None
}
