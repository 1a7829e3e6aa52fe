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
    ClaimBoundElsewhere,
    AssignsDefaultClass,
    WaitsForVolume(String),
    SecretDeleted,
    ServiceAccountDeleted,
    TooFewPods { active: usize, desired: usize, created: usize },
    TooManyPods { active: usize, desired: usize, deleted: usize },
    RetriesIndexes { active: usize, created: usize },
    BacksOffUntil(Timestamp),
    ReturnsToRevision(String),
    JobStillActive,
    NodeExists,
    AllowsDisruptions(i32),
    TtlExpired,
    TerminatesPodsFirst { condition: String, pods: usize },
    NodeUnresponsive { node: String, since: Timestamp },
    AssignsPodRange { node: String, range: String },
    WaitsForTermination(String),
    ReplacesBrokenPod(String),
    WaitsForAvailable(String),
    WaitsForPodsBefore(String),
    UpdatesPod(String),
    WaitsWithUpdate(String),
    WaitsForClaimOf(String),
    PrunesRevision(String),
    SelectorMatchesEverything,
    Rescales { from: i32, to: i32, cause: String },
    WaitsForOwners,
    OwnersDeleted,
    HasNoOwner,
    ReleasesDependents,
    WaitsForDependents,
    NameCollision(String),
    CreatesReplicaSet(String),
    WaitsForNewPods,
    WaitsForOldPods,
    WaitsForPrefetch(String),
    TooManyPendingPods(usize),
    TemplateTooLarge { pods_max: usize },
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
            Self::ClaimBoundElsewhere => {
                f.write_str("provisioned for a claim that is bound to another volume")
            }
            Self::AssignsDefaultClass => f.write_str("retroactively assigning the default StorageClass"),
            Self::WaitsForVolume(volume) => write!(f, "waiting for volume {volume}"),
            Self::SecretDeleted => f.write_str("the ServiceAccount references a deleted Secret"),
            Self::ServiceAccountDeleted => f.write_str("the ServiceAccount was deleted"),
            Self::TooFewPods { active, desired, created } => {
                write!(f, "{active} of {desired} pods: creating {created}")
            }
            Self::TooManyPods { active, desired, deleted } => {
                write!(f, "{active} of {desired} pods: deleting {deleted}")
            }
            Self::RetriesIndexes { active, created } => write!(f, "{active} pods: recreating {created}"),
            Self::BacksOffUntil(time) => write!(f, "backing off until {time} after failures"),
            Self::ReturnsToRevision(revision) => write!(f, "rolling back to revision {revision}"),
            Self::JobStillActive => f.write_str("skipping this run: a Job is still active"),
            Self::NodeExists => {
                f.write_str("waiting for manual approval: a Node with this name already exists")
            }
            Self::AllowsDisruptions(count) => write!(f, "allowing {count} disruptions"),
            Self::TtlExpired => f.write_str("TTL expired"),
            Self::TerminatesPodsFirst { condition, pods } => {
                write!(f, "{condition}: terminating {pods} pods first")
            }
            Self::NodeUnresponsive { node, since } => write!(f, "no heartbeat from {node} since {since}"),
            Self::AssignsPodRange { node, range } => write!(f, "assigning pod CIDR {range} to {node}"),
            Self::WaitsForTermination(pod) => write!(f, "waiting for {pod} to terminate"),
            Self::ReplacesBrokenPod(pod) => write!(f, "replacing outdated pod {pod}, which cannot start"),
            Self::WaitsForAvailable(pod) => write!(f, "waiting for {pod} to be available"),
            Self::WaitsForPodsBefore(pod) => write!(f, "waiting for the pods before {pod} to be available"),
            Self::UpdatesPod(pod) => write!(f, "updating {pod}"),
            Self::WaitsWithUpdate(pod) => {
                write!(f, "waiting for {pod} to be available before the next update")
            }
            Self::WaitsForClaimOf(pod) => write!(f, "waiting for the previous claim of {pod} to be deleted"),
            Self::PrunesRevision(set) => write!(f, "deleting old revision {set}"),
            Self::SelectorMatchesEverything => f.write_str("skipping: the selector matches all pods"),
            Self::Rescales { from, to, cause } => write!(f, "scaling from {from} to {to} pods: {cause}"),
            Self::WaitsForOwners => f.write_str("waiting for owner lookup"),
            Self::OwnersDeleted => f.write_str("removing references to deleted owners"),
            Self::HasNoOwner => f.write_str("all owners were deleted"),
            Self::ReleasesDependents => f.write_str("orphaning dependents"),
            Self::WaitsForDependents => f.write_str("waiting for dependents to be deleted"),
            Self::NameCollision(name) => write!(f, "name {name} is in use, generating another"),
            Self::CreatesReplicaSet(name) => write!(f, "creating {name}"),
            Self::WaitsForNewPods => f.write_str("waiting for new pods to become available"),
            Self::WaitsForPrefetch(pod) => {
                write!(f, "waiting for the node of {pod} to download the new version")
            }
            Self::WaitsForOldPods => f.write_str("waiting for old pods to terminate"),
            Self::TooManyPendingPods(pods) => {
                write!(
                    f,
                    "the namespace has reached its limit of {pods} pods that are pending or await finalizers"
                )
            }
            Self::TemplateTooLarge { pods_max } => {
                write!(f, "the pod template is too large for more than {pods_max} pods")
            }
        }
    }
}
