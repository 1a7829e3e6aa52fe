//! The server side of an ephemeral cluster's test controls: fault injection, the clock and snapshots.
//!
//! [`coracle_client::controls`] is the client. A persistent cluster must not serve these endpoints.

mod endpoints;
mod power;
mod snapshot;

pub use endpoints::TestControls;
pub use power::{NodePower, NodePowerStates};
pub use snapshot::{ClusterFiles, Snapshot};
