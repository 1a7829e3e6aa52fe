//! [`Reason`]: why a controller acts or waits, as data.

use std::fmt;

use jiff::Timestamp;

/// The reason for a plan's actions or inaction. Strings are mostly object names.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "each is told by its text below")]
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
            Self::AdoptsPod(pod) => write!(f, "adopts {pod}"),
            Self::ReleasesPod(pod) => write!(f, "releases {pod}"),
            Self::NamespaceIsEmpty => f.write_str("the namespace is empty"),
            Self::DeletesContent(count) => write!(f, "deletes {count} objects"),
            Self::PodsAreOutdated { pods, nodes_without } => {
                write!(f, "{pods} pods are outdated, {nodes_without} nodes have no available one")
            }
            Self::ResizeIsNotNeeded => f.write_str("the claim asks for no more than it has"),
            Self::ClaimIsAboutToBind => f.write_str("the claim is about to be bound"),
            Self::VolumeIsOfAnotherClaim => f.write_str("was made for a claim that has another volume"),
            Self::TakesDefaultClass => f.write_str("takes the default class, which came later"),
            Self::WaitsForVolume(volume) => write!(f, "waits for volume {volume}"),
            Self::SecretIsGone => f.write_str("the account names a Secret that is gone"),
            Self::ServiceAccountIsGone => f.write_str("the ServiceAccount is gone"),
            Self::TooFewPods { active, desired, created } => {
                write!(f, "{active} of {desired} pods: creates {created}")
            }
            Self::TooManyPods { active, desired, deleted } => {
                write!(f, "{active} of {desired} pods: deletes {deleted}")
            }
            Self::RetriesIndexes { active, created } => write!(f, "{active} pods: creates {created} again"),
            Self::BacksOffUntil(time) => write!(f, "waits until {time} after failures"),
            Self::ReturnsToRevision(revision) => write!(f, "returns to revision {revision}"),
            Self::JobStillRuns => f.write_str("a Job still runs: this time is skipped"),
            Self::NodeExists => f.write_str("waits for approval by hand: there is a Node of that name"),
            Self::AllowsDisruptions(count) => write!(f, "allows {count} disruptions"),
            Self::TimeToLiveIsOver => f.write_str("its time to live is over"),
            Self::EndsPodsFirst { condition, pods } => write!(f, "{condition}: ends {pods} pods first"),
            Self::NodeIsSilent { node, since } => write!(f, "{node} has been silent since {since}"),
            Self::AssignsPodRange { node, range } => write!(f, "{node} gets {range}"),
            Self::WaitsForEnd(pod) => write!(f, "waits for {pod} to be gone"),
            Self::ReplacesBrokenPod(pod) => write!(f, "{pod} cannot start and is outdated: replaced"),
            Self::WaitsForAvailable(pod) => write!(f, "waits for {pod} to be available"),
            Self::WaitsForPodsBefore(pod) => write!(f, "waits for the pods before {pod} to be available"),
            Self::UpdatesPod(pod) => write!(f, "updates {pod}"),
            Self::WaitsWithUpdate(pod) => write!(f, "waits for {pod} to be available before the next update"),
            Self::WaitsForClaimOf(pod) => write!(f, "waits for the claim of the last {pod} to be gone"),
            Self::ForgetsRevision(set) => write!(f, "forgets revision {set}"),
            Self::SelectorMatchesEverything => f.write_str("the selector matches everything: left alone"),
            Self::Rescales { from, to, cause } => write!(f, "from {from} to {to} pods: {cause}"),
            Self::WaitsForOwners => f.write_str("waits to know its owners"),
            Self::OwnersAreGone => f.write_str("loses owners that are gone"),
            Self::HasNoOwner => f.write_str("has no owner left"),
            Self::ReleasesDependents => f.write_str("releases its dependents"),
            Self::WaitsForDependents => f.write_str("waits for its dependents"),
            Self::NameIsTaken(name) => write!(f, "the name {name} is taken: picks another"),
            Self::CreatesReplicaSet(name) => write!(f, "creates {name}"),
            Self::WaitsForNewPods => f.write_str("waits for new pods to become available"),
            Self::WaitsForOldPods => f.write_str("waits for old pods to end"),
        }
    }
}
