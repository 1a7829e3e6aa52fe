//! Messages, clients and servers generated from `proto/etcd`. Holds nothing else.

/// Keys and events.
#[allow(missing_docs, unreachable_pub, clippy::all, clippy::unwrap_used)]
pub mod mvccpb {
    tonic::include_proto!("mvccpb");
}

/// Users and roles.
#[allow(missing_docs, unreachable_pub, clippy::all, clippy::unwrap_used)]
pub mod authpb {
    tonic::include_proto!("authpb");
}

/// The services.
#[allow(missing_docs, unreachable_pub, clippy::all, clippy::unwrap_used)]
pub mod etcdserverpb {
    tonic::include_proto!("etcdserverpb");
}

/// The encoded file descriptor set, for gRPC reflection.
pub(crate) const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/etcd.bin"));
