//! Migrates the data that servers share to the current format. See
//! `docs/contributing/decisions/0013-versioned-disk-formats.md`.
//!
//! | Module | Job |
//! |---|---|
//! | `migration` | Runs on each server, and changes the data once no server can return to the previous version |
//! | `records` | The format and each server's stage, in the store |
//! | `format2` | What differs in the previous format |

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod format2;
mod migration;
mod records;

pub use migration::{Config, Migration};
pub use records::stored_format;

/// The user whose client a [`Migration`] needs, as a member of `system:masters`. Only this user may write Releases.
pub const USER: &str = "system:kube-controller-manager";
