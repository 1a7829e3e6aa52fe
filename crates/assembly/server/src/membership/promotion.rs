//! Promotes this server from learner to voter and publishes a changed peer address.

use std::time::Duration;

use anyhow::{Context as _, Result};
use coracle_store::{Embedded, Error, MemberInfo, Role};

use crate::progress::Progress;

/// How often a learner requests promotion.
const PROMOTE_INTERVAL: Duration = Duration::from_millis(100);
/// How long a server waits for a quorum before it logs why.
const QUORUM_WAIT: Duration = Duration::from_secs(5);
/// Number of [`QUORUM_WAIT`]s between repetitions of that message.
const WARN_EVERY: u32 = 6;
/// Number of promotion rounds between progress messages.
const REPORT_EVERY: u32 = 10;

/// Waits until this server is a voter and its peer address in the member list is current.
///
/// # Errors
/// If it was removed from the cluster.
pub(crate) async fn wait_until_voter(store: &Embedded, peer_address: &str, progress: Progress) -> Result<()> {
    promote(store, progress).await?;
    // A majority of the servers may be started later than this one.
    for round in 0_u32.. {
        match store.ready(QUORUM_WAIT).await {
            Ok(()) => break,
            Err(Error::NoLeader | Error::LeaderChanged | Error::Timeout) => {
                if round.is_multiple_of(WARN_EVERY) {
                    explain_wait(store).await;
                }
            }
            Err(error) => return Err(error).context("failed to wait for the store to become ready"),
        }
    }
    let members = store.members();
    let stale = |member: &MemberInfo| member.id == store.member_id() && member.peer_address != peer_address;
    if members.iter().any(stale) {
        let updated = store.member_update(store.member_id(), peer_address).await;
        updated.context("failed to update this server's peer address")?;
    }
    Ok(())
}

async fn explain_wait(store: &Embedded) {
    let mut voters = store.member_health().await;
    voters.retain(|health| health.member.is_voter);
    let unreachable: Vec<String> = (voters.iter().filter(|health| !health.is_reachable))
        .map(|health| format!("{} ({})", health.member.name, health.member.peer_address))
        .collect();
    tracing::warn!(
        unreachable = unreachable.join(", "),
        "waiting for a quorum: {} of {count} servers must be running. Start the other servers, or use \
         `coracle up --servers {count}` if `coracle up` created them. If they are permanently lost, restart this \
         server with `coracle server --cluster-reset`",
        voters.len() / 2 + 1,
        count = voters.len(),
    );
}

async fn promote(store: &Embedded, progress: Progress) -> Result<()> {
    let state = store.watch_member_progress();
    for round in 0_u32.. {
        let current = *state.borrow();
        match current.role {
            Role::Voter | Role::Leader => return Ok(()),
            Role::Removed => return Err(Error::MemberRemoved.into()),
            Role::Waiting | Role::Learner => {}
        }
        if round > 0 && round.is_multiple_of(REPORT_EVERY) {
            report_catch_up(&current, progress);
        }
        if current.role == Role::Learner {
            match store.member_promote(store.member_id()).await {
                Ok(())
                | Err(
                    Error::LearnerNotReady
                    | Error::NotLearner
                    | Error::NoLeader
                    | Error::LeaderChanged
                    | Error::Timeout,
                ) => {}
                Err(error) => return Err(error).context("failed to promote this server to a voting member"),
            }
        }
        tokio::time::sleep(PROMOTE_INTERVAL).await;
    }
    Ok(())
}

fn report_catch_up(current: &coracle_store::Progress, progress: Progress) {
    let percent = |done: u64, all: u64| done.saturating_mul(100).checked_div(all);
    if let Some(share) =
        percent(current.snapshot_bytes, current.snapshot_bytes_total).filter(|share| *share < 100)
    {
        progress.report_phase(&format!("catching up: {share}% of a snapshot"));
    } else if let Some(share) = percent(current.applied, current.committed) {
        progress.report_phase(&format!("catching up: {share}% of the log"));
    } else {
        progress.report_phase("waiting for the leader");
    }
}
