//! A container's image, as the process that runs its guests sees it. That process has no access to the image store.

use std::path::PathBuf;

use coracle_images::{Digest, Module};
use serde::{Deserialize, Serialize};

/// The parts of an image that a container needs.
#[derive(Clone, Serialize, Deserialize)]
pub struct GuestImage {
    /// The image's ID in the node's store.
    pub id: Digest,
    /// As the user specified it, for error messages.
    pub name: String,
    /// The modules that the container can run.
    pub modules: Vec<Module>,
    /// The image's `USER`; empty if it has none.
    pub user: String,
    /// Whether its files belong to root, and not to that user.
    pub is_root_owned: bool,
    /// The canonical host directory of the image's files, if it has any.
    pub root: Option<PathBuf>,
    /// The paths in a built-in image, with the text of those that are files.
    pub builtin: Vec<(String, Option<String>)>,
}
