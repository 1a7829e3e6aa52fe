//! Character devices that the machine's administrator offers by name, as extended resources.
//!
//! Each name maps to one device, so there is nothing to allocate: a container that requests
//! `devices.coracle.dev/NAME` gets it at `/dev/NAME`, and the capacity is the number of containers that may
//! share it.

use std::collections::BTreeMap;
use std::os::unix::fs::FileTypeExt as _;
use std::path::PathBuf;
use std::str::FromStr;

use coracle_cri::runtime::v1 as cri;
use coracle_objects::pod::resources::Resources;
use k8s_openapi::api::core::v1::Container;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use crate::plan::{Eviction, admission, quantity};

/// Prefix of the devices' resource names.
pub(crate) const PREFIX: &str = "devices.coracle.dev/";
/// Kubernetes' length limit for the name part of a resource name.
const NAME_BYTES_MAX: usize = 63;

/// A device that pods may request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Device {
    /// The name in the resource name and under a container's `/dev`.
    pub name: String,
    /// Path on the host.
    pub path: PathBuf,
    /// Whether containers get read-only access.
    pub is_read_only: bool,
    /// How many containers may use it concurrently.
    pub shares: u16,
}

/// A malformed device specification.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("expected NAME=/PATH[,readonly][,shares=N], where NAME consists of letters, digits and dashes")]
pub struct InvalidDevice;

impl FromStr for Device {
    type Err = InvalidDevice;

    fn from_str(text: &str) -> Result<Self, InvalidDevice> {
        let mut parts = text.split(',');
        let (name, path) = parts.next().and_then(|first| first.split_once('=')).ok_or(InvalidDevice)?;
        let is_name = (1..=NAME_BYTES_MAX).contains(&name.len())
            && name.trim_matches('-') == name
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        if !is_name || !path.starts_with('/') {
            return Err(InvalidDevice);
        }
        let mut device = Self { name: name.to_owned(), path: path.into(), is_read_only: false, shares: 1 };
        for option in parts {
            match (option, option.strip_prefix("shares=").map(str::parse)) {
                ("readonly", _) => device.is_read_only = true,
                (_, Some(Ok(shares @ 1..))) => device.shares = shares,
                _ => return Err(InvalidDevice),
            }
        }
        Ok(device)
    }
}

impl Device {
    fn resource(&self) -> String {
        format!("{PREFIX}{}", self.name)
    }

    fn is_present(&self) -> bool {
        self.path.metadata().is_ok_and(|data| data.file_type().is_char_device())
    }
}

/// The devices' entries in the Node's `status.capacity`.
pub(crate) fn capacity(devices: &[Device]) -> BTreeMap<String, Quantity> {
    devices.iter().map(|device| (device.resource(), Quantity(device.shares.to_string()))).collect()
}

/// The devices' entries in `status.allocatable`; zero for an unplugged device.
pub(crate) fn allocatable(devices: &[Device]) -> BTreeMap<String, Quantity> {
    let amount = |device: &Device| Quantity(if device.is_present() { device.shares } else { 0 }.to_string());
    devices.iter().map(|device| (device.resource(), amount(device))).collect()
}

/// Rejects a pod whose device requests do not fit. Pods that set `nodeName` bypass the scheduler's check.
pub(crate) fn rejection(devices: &[Device], requested: &Resources, in_use: &Resources) -> Option<Eviction> {
    requested.scalar.iter().filter(|(name, _)| name.starts_with(PREFIX)).find_map(|(name, requested)| {
        let shares =
            devices.iter().find(|device| device.resource() == *name).map_or(0, |device| device.shares);
        admission::device_rejection(
            name,
            *requested,
            in_use.scalar.get(name).copied().unwrap_or(0),
            shares.into(),
        )
    })
}

/// The CRI devices that a container requests.
pub(crate) fn for_container(devices: &[Device], container: &Container) -> Vec<cri::Device> {
    let Some(limits) = container.resources.as_ref().and_then(|resources| resources.limits.as_ref()) else {
        return Vec::new();
    };
    let is_requested = |device: &&Device| limits.get(&device.resource()).and_then(quantity::units) > Some(0);
    let for_runtime = |device: &Device| cri::Device {
        container_path: format!("/dev/{}", device.name),
        host_path: device.path.to_string_lossy().into_owned(),
        permissions: if device.is_read_only { "r" } else { "rw" }.to_owned(),
    };
    devices.iter().filter(is_requested).map(for_runtime).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_character_devices_are_allocatable() {
        let devices = ["a=/dev/null,readonly,shares=3", "b=/dev/unplugged", "c=/"]
            .map(|device| device.parse().unwrap());
        let amounts = |all: BTreeMap<String, Quantity>| {
            all.into_values().map(|quantity| quantity.0).collect::<Vec<_>>()
        };
        assert_eq!(amounts(capacity(&devices)), ["3", "1", "1"]);
        assert_eq!(amounts(allocatable(&devices)), ["3", "0", "0"]);
        for wrong in ["a", "=/dev/null", "../a=/dev/null", "a=null", "a=/dev/null,shares=0", "a=/dev/null,ro"]
        {
            assert_eq!(wrong.parse::<Device>(), Err(InvalidDevice), "{wrong}");
        }
    }
}
