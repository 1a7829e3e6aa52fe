//! The Gateway API 1.5: its definitions, and one [`Translation`] of its objects. Gateways take the listeners of
//! their table from it; controllers take the objects' statuses, and the certificates to copy.

mod addresses;
mod backends;
mod claims;
mod conditions;
pub mod definitions;
mod filters;
mod hosts;
mod listeners;
mod matches;
pub mod objects;
mod parents;
mod references;
mod routes;
mod schema;
pub mod status;
#[cfg(test)]
mod tests;
mod translation;

pub use claims::claims;
pub use references::{CertificateCheck, Lookup, Purpose};
pub use translation::Translation;
