//! Checks that the store keeps its quorum while this server restarts for an upgrade.

use std::time::Duration;

use anyhow::{Result, anyhow};
use coracle_hint::WithHint as _;
use coracle_store::Embedded;
use coracle_upgrade_types::MachineId;

/// How often the check is repeated, since the previous server might still be reconnecting.
const RETRIES: usize = 3;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Fails unless the other healthy voters are a majority, and no other server has this server's `name`.
pub(crate) async fn check_restart(store: &Embedded, name: &str) -> Result<()> {
    let peers = store.members().into_iter().filter(|member| member.id != store.member_id());
    let peer_names: Vec<String> = peers.map(|member| member.name).collect();
    check_unique_name(name, &peer_names)?;
    let mut retries = 0..RETRIES;
    loop {
        let mut others = store.member_health().await;
        others.retain(|health| health.member.is_voter && health.member.id != store.member_id());
        let unhealthy = others.iter().filter(|health| !health.is_reachable || health.problem.is_some());
        let unhealthy: Vec<&str> = unhealthy.map(|health| health.member.name.as_str()).collect();
        match check_majority(others.len(), &unhealthy) {
            Err(_) if retries.next().is_some() => tokio::time::sleep(RETRY_INTERVAL).await,
            result => return result,
        }
    }
}

/// Servers that share a MachineUpgrade receive the same order. Each would find the others healthy, and all would restart.
fn check_unique_name(name: &str, peer_names: &[String]) -> Result<()> {
    let own = MachineId::Server(name).object_name();
    let Some(other) = peer_names.iter().find(|other| MachineId::Server(other).object_name() == own) else {
        return Ok(());
    };
    Err(anyhow!("another server is also named {other}, so both would restart at the same time")
        .hint("restart each of these servers with a new, unique --name"))
}

fn check_majority(other_voters: usize, unhealthy: &[&str]) -> Result<()> {
    // A single server cannot be upgraded without an interruption.
    if other_voters == 0 || (other_voters - unhealthy.len()) * 2 > other_voters + 1 {
        return Ok(());
    }
    let remedy = match unhealthy {
        [] => "add a third server".to_owned(),
        names => format!("repair or replace {} first", names.join(", ")),
    };
    let hints = [remedy.as_str(), "to accept an outage, run `coracle upgrade --local` on each server"];
    Err(anyhow!("the cluster would lose its quorum while this server restarts").hint(hints))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_that_share_an_upgrade_order_do_not_restart() {
        let peer_names = ["server-1".to_owned(), "server-2".to_owned()];
        for (name, is_allowed) in [("server-3", true), ("server-2", false), ("Server.1", false)] {
            assert_eq!(check_unique_name(name, &peer_names).is_ok(), is_allowed, "{name}");
        }
    }

    #[test]
    fn a_restart_needs_a_majority_of_other_voters() {
        for (voters, down, is_allowed) in [
            (1, 0, true),
            (2, 0, false),
            (3, 0, true),
            (3, 1, false),
            (4, 1, false),
            (5, 1, true),
            (5, 2, false),
        ] {
            assert_eq!(
                check_majority(voters - 1, &vec!["a"; down]).is_ok(),
                is_allowed,
                "{down} of {voters} down"
            );
        }
    }
}
