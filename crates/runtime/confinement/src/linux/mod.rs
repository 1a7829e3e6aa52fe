//! Detects and applies the confinement features of Linux.

mod seccomp;

use std::fmt::Display;
use std::{io, ptr};

use landlock::{
    ABI, Access as _, AccessFs, AccessNet, Ruleset, RulesetAttr as _, RulesetError, RulesetStatus, Scope,
};
use rustix::thread::{CapabilitySet, CapabilitySets, capabilities, set_capabilities, set_no_new_privs};

use crate::{Error, Profile, Support};

/// The newest Landlock ABI that is used. Older kernels enforce the part that they know.
const LANDLOCK_ABI: ABI = ABI::V10;
const LANDLOCK_CREATE_RULESET_VERSION: usize = 1;

#[expect(unsafe_code, reason = "neither library can query a feature without applying it")]
pub(crate) fn detect() -> Support {
    let null = ptr::null::<u8>();
    // SAFETY: with this flag, the call only returns a version.
    let abi = unsafe {
        libc::syscall(libc::SYS_landlock_create_ruleset, null, 0_usize, LANDLOCK_CREATE_RULESET_VERSION)
    };
    // SAFETY: the call always fails. A kernel that supports filters gets as far as the null pointer.
    let result = unsafe { libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, 0_usize, null) };
    let has_seccomp = result < 0 && io::Error::last_os_error().raw_os_error() == Some(libc::EFAULT);
    Support { has_seccomp, landlock_abi: u32::try_from(abi).ok() }
}

pub(crate) fn confine(profile: Profile, support: Support) -> Result<(), Error> {
    // rustix reads the auxiliary vector on first use, and panics if it cannot.
    let _ = rustix::param::page_size();
    set_no_new_privs(true).map_err(|cause| error("set no_new_privs", cause))?;
    drop_capabilities().map_err(|cause| error("drop capabilities with capset", cause))?;
    if support.landlock_abi.is_some() {
        let operation = "apply the Landlock ruleset";
        if deny_all_access().map_err(|cause| error(operation, cause))? == RulesetStatus::NotEnforced {
            return Err(error(operation, "the kernel does not enforce it"));
        }
    }
    if support.has_seccomp {
        seccomp::apply(profile, support.landlock_abi.is_some())
            .map_err(|cause| error("install the seccomp filter", cause))?;
    }
    Ok(())
}

/// Also clears the ambient set. With `no_new_privs`, not even root regains capabilities from the bounding set.
fn drop_capabilities() -> rustix::io::Result<()> {
    // Service managers often deny `capset` to unprivileged services. Without sockets, this capability is useless.
    if (capabilities(None)?.permitted - CapabilitySet::NET_BIND_SERVICE).is_empty() {
        return Ok(());
    }
    let none = CapabilitySet::empty();
    set_capabilities(None, CapabilitySets { effective: none, permitted: none, inheritable: none })
}

/// Files that another process opens and passes remain usable.
fn deny_all_access() -> Result<RulesetStatus, RulesetError> {
    let ruleset = Ruleset::default()
        .handle_access(AccessFs::from_all(LANDLOCK_ABI))?
        .handle_access(AccessNet::from_all(LANDLOCK_ABI))?
        .scope(Scope::from_all(LANDLOCK_ABI))?;
    Ok(ruleset.create()?.restrict_self()?.ruleset)
}

fn error(operation: &'static str, cause: impl Display) -> Error {
    Error { operation, cause: cause.to_string() }
}
