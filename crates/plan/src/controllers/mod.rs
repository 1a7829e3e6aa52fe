//! What each controller decides: pure functions from a snapshot and the time to a [`action::Plan`].

pub mod certificates;
pub mod clusterroleaggregation;
pub mod cronjob;
pub mod daemonset;
pub mod deployment;
pub mod disruption;
pub mod endpointslice;
pub mod endpointslicemirroring;
pub mod ephemeralvolume;
pub mod flowschema;
pub mod garbagecollector;
mod history;
pub mod horizontalpodautoscaler;
pub mod ingress;
pub mod job;
pub mod loadbalancer;
pub mod localpath;
pub mod metricsapi;
pub mod namespace;
pub mod nodeipam;
pub mod nodelifecycle;
pub mod persistentvolume;
pub mod pod_creation;
pub mod podgc;
pub mod replicaset;
pub mod replicationcontroller;
pub mod scaletozero;
pub mod serviceaccount;
pub mod serviceaccounttoken;
pub mod spinapp;
pub mod statefulset;
#[cfg(test)]
pub(crate) mod testing;
pub mod validatingadmissionpolicystatus;
pub mod volumeprotection;
