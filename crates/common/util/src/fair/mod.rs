//! Fair shares of the resources that network clients hold in this process.
//!
//! | type | divides | when there is too little |
//! |---|---|---|
//! | [`Gate`] | a listener's connections and their buffers | closes a connection of the heaviest [`Client`] |
//! | [`Quota`] | what cannot be taken back, such as listening sockets | refuses the heaviest owner first |
//! | [`Turns`] | concurrent operations, such as image pulls | makes the heaviest owner wait |
//!
//! Descriptors belong to the process, so all gates and [`listening_socket`]s share a third of `RLIMIT_NOFILE`.

mod client;
mod gate;
mod ledger;
mod origins;
mod quota;
mod socket;
mod turns;

pub use client::Client;
pub use gate::{Gate, Limits, accept, listening_socket};
pub use origins::{Origin, OriginGuard};
pub use quota::{Quota, Share};
pub use socket::{Socket, Ticket};
pub use turns::{Turn, Turns};
