//! Clusters that lose servers, disks or data.

mod corruption;
mod handover;
mod images;
mod keys;
mod quorum;
mod runbooks;
mod trio;
