//! Translates Ingresses and Gateway API objects into the routing table of each node's gateway. Controllers
//! compute the objects' statuses with the same functions, so the two cannot disagree.

pub mod api;
pub mod challenges;
pub mod copies;
pub mod htpasswd;
pub mod ingress;
mod ownership;
pub mod pattern;
pub mod private_paths;
pub mod spellings;
pub mod table;
pub mod template;
