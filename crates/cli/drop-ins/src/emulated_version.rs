//! The environment variable that selects the emulated Kubernetes version, for tests that cannot pass a flag.

use anyhow::{Context as _, Result};
use coracle_api::Version;

pub(super) const OVERRIDE: &str = "CORACLE_EMULATED_VERSION";

/// The version in [`OVERRIDE`]. An empty variable counts as unset.
pub(super) fn from_env() -> Result<Option<Version>> {
    let text = std::env::var(OVERRIDE).ok().filter(|text| !text.is_empty());
    text.map(|text| text.parse::<Version>().with_context(|| format!("invalid {OVERRIDE}"))).transpose()
}
