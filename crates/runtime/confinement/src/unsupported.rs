//! Platforms without confinement.

use crate::{Error, Profile, Support};

pub(crate) fn detect() -> Support {
    Support::default()
}

pub(crate) fn confine(_: Profile, _: Support) -> Result<(), Error> {
    Ok(())
}
