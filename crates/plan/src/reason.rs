//! [`Reason`]: why a controller acts or waits, as data.

use std::fmt;

use jiff::Timestamp;

/// The reason for a plan's actions or inaction. Strings are mostly object names.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the Display implementation describes each variant")]
pub enum Reason {
    AdoptsPod(String),
    ReleasesPod(String),
    NamespaceIsEmpty,
    DeletesContent(usize),
    PodsAreOutdated { pods: usize, nodes_without: usize },
    ResizeIsNotNeeded,
    ClaimIsAboutToBind,
    VolumeIsOfAnotherClaim,
    TakesDefaultClass,
    WaitsForVolume(String),
    SecretIsGone,
    ServiceAccountIsGone,
    TooFewPods { active: usize, desired: usize, created: usize },
    TooManyPods { active: usize, desired: usize, deleted: usize },
    RetriesIndexes { active: usize, created: usize },
    BacksOffUntil(Timestamp),
    ReturnsToRevision(String),
    JobStillRuns,
    NodeExists,
    AllowsDisruptions(i32),
    TimeToLiveIsOver,
    EndsPodsFirst { condition: String, pods: usize },
    NodeIsSilent { node: String, since: Timestamp },
    AssignsPodRange { node: String, range: String },
    WaitsForEnd(String),
    ReplacesBrokenPod(String),
    WaitsForAvailable(String),
    WaitsForPodsBefore(String),
    UpdatesPod(String),
    WaitsWithUpdate(String),
    WaitsForClaimOf(String),
    ForgetsRevision(String),
    SelectorMatchesEverything,
    Rescales { from: i32, to: i32, cause: String },
    WaitsForOwners,
    OwnersAreGone,
    HasNoOwner,
    ReleasesDependents,
    WaitsForDependents,
    NameIsTaken(String),
    CreatesReplicaSet(String),
    WaitsForNewPods,
    WaitsForOldPods,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AdoptsPod(pod) => write!(f, "adopting {pod}"),
            Self::ReleasesPod(pod) => write!(f, "releasing {pod}"),
            Self::NamespaceIsEmpty => f.write_str("the namespace is empty"),
            Self::DeletesContent(count) => write!(f, "deleting {count} objects"),
            Self::PodsAreOutdated { pods, nodes_without } => {
                write!(f, "{pods} pods are outdated, {nodes_without} nodes have no available pod")
            }
            Self::ResizeIsNotNeeded => f.write_str("the claim already has the requested capacity"),
            Self::ClaimIsAboutToBind => f.write_str("the claim is about to be bound"),
            Self::VolumeIsOfAnotherClaim => {
                f.write_str("provisioned for a claim that is bound to another volume")
            }
            Self::TakesDefaultClass => f.write_str("retroactively assigning the default StorageClass"),
            Self::WaitsForVolume(volume) => write!(f, "waiting for volume {volume}"),
            Self::SecretIsGone => f.write_str("the ServiceAccount references a deleted Secret"),
            Self::ServiceAccountIsGone => f.write_str("the ServiceAccount was deleted"),
            Self::TooFewPods { active, desired, created } => {
                write!(f, "{active} of {desired} pods: creating {created}")
            }
            Self::TooManyPods { active, desired, deleted } => {
                write!(f, "{active} of {desired} pods: deleting {deleted}")
            }
            Self::RetriesIndexes { active, created } => write!(f, "{active} pods: recreating {created}"),
            Self::BacksOffUntil(time) => write!(f, "backing off until {time} after failures"),
            Self::ReturnsToRevision(revision) => write!(f, "rolling back to revision {revision}"),
            Self::JobStillRuns => f.write_str("skipping this run: a Job is still active"),
            Self::NodeExists => {
                f.write_str("waiting for manual approval: a Node with this name already exists")
            }
            Self::AllowsDisruptions(count) => write!(f, "allowing {count} disruptions"),
            Self::TimeToLiveIsOver => f.write_str("TTL expired"),
            Self::EndsPodsFirst { condition, pods } => {
                write!(f, "{condition}: terminating {pods} pods first")
            }
            Self::NodeIsSilent { node, since } => write!(f, "no heartbeat from {node} since {since}"),
            Self::AssignsPodRange { node, range } => write!(f, "assigning pod CIDR {range} to {node}"),
            Self::WaitsForEnd(pod) => write!(f, "waiting for {pod} to terminate"),
            Self::ReplacesBrokenPod(pod) => write!(f, "replacing outdated pod {pod}, which cannot start"),
            Self::WaitsForAvailable(pod) => write!(f, "waiting for {pod} to be available"),
            Self::WaitsForPodsBefore(pod) => write!(f, "waiting for the pods before {pod} to be available"),
            Self::UpdatesPod(pod) => write!(f, "updating {pod}"),
            Self::WaitsWithUpdate(pod) => {
                write!(f, "waiting for {pod} to be available before the next update")
            }
            Self::WaitsForClaimOf(pod) => write!(f, "waiting for the previous claim of {pod} to be deleted"),
            Self::ForgetsRevision(set) => write!(f, "deleting old revision {set}"),
            Self::SelectorMatchesEverything => f.write_str("skipping: the selector matches all pods"),
            Self::Rescales { from, to, cause } => write!(f, "scaling from {from} to {to} pods: {cause}"),
            Self::WaitsForOwners => f.write_str("waiting for owner lookup"),
            Self::OwnersAreGone => f.write_str("removing references to deleted owners"),
            Self::HasNoOwner => f.write_str("all owners were deleted"),
            Self::ReleasesDependents => f.write_str("orphaning dependents"),
            Self::WaitsForDependents => f.write_str("waiting for dependents to be deleted"),
            Self::NameIsTaken(name) => write!(f, "name {name} is in use, generating another"),
            Self::CreatesReplicaSet(name) => write!(f, "creating {name}"),
            Self::WaitsForNewPods => f.write_str("waiting for new pods to become available"),
            Self::WaitsForOldPods => f.write_str("waiting for old pods to terminate"),
        }
    }
}
