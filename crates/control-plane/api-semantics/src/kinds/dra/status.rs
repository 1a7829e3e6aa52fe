//! Validation of a claim's status: consumers, allocation and device statuses.

use std::collections::HashSet;
use std::net::IpAddr;

use coracle_api::{FieldError, FieldErrors, FieldPath, meta, names};
use serde_json::Value;

use super::super::{check, counts, naming};
use super::claim::{self, RequestNames};
use super::{allocation, limit_items, slice, unique, unique_by};
use crate::view::{at, get_mut, has, list, text};

const CONSUMERS_MAX: usize = 256;
const CONDITIONS_MAX: usize = 8;
const INTERFACE_BYTES_MAX: usize = 256;
const HARDWARE_ADDRESS_BYTES_MAX: usize = 128;
const ADDRESSES_MAX: usize = 16;

/// Identifies an allocated device: driver, pool, device and share ID.
type DeviceId<'a> = [&'a str; 4];

fn id(device: &Value) -> DeviceId<'_> {
    ["driver", "pool", "device", "shareID"].map(|name| text(device, name))
}

fn allocated(claim: &Value) -> HashSet<DeviceId<'_>> {
    list(claim, "status.allocation.devices.results").iter().map(id).collect()
}

/// Drops the statuses of devices that are no longer allocated to the claim.
pub(super) fn drop_deallocated(new: &mut Value, old: &Value) {
    let mut gone = allocated(old);
    {
        let still = allocated(new);
        gone.retain(|id| !still.contains(id));
    }
    let Some(status) = get_mut(new, "status").and_then(Value::as_object_mut) else { return };
    let Some(devices) = status.get_mut("devices").and_then(Value::as_array_mut) else { return };
    devices.retain(|device| !gone.contains(&id(device)));
    if devices.is_empty() {
        status.remove("devices");
    }
}

/// Validates a status update.
pub(super) fn validate(new: &Value, old: &Value, errors: &mut FieldErrors) {
    let status = at(new, "status");
    let before = at(old, "status");
    let path = FieldPath::new("status");
    let at_consumers = path.child("reservedFor");
    let consumers = limit_items(list(status, "reservedFor"), CONSUMERS_MAX, &at_consumers, errors);
    for (i, consumer) in consumers.iter().enumerate() {
        for name in ["resource", "name", "uid"] {
            check::required(consumer, name, &at_consumers.index(i), errors);
        }
    }
    unique_by(consumers, "uid", &at_consumers, errors);
    let devices = list(status, "devices");
    let at_devices = path.child("devices");
    let allocated = allocated(new);
    for (i, one) in devices.iter().enumerate() {
        device(one, &allocated, &at_devices.index(i), errors);
    }
    for i in check::duplicate_indices(devices.iter().map(id)) {
        errors.push(FieldError::duplicate(at_devices.index(i), id(&devices[i]).join("/")));
    }
    let users = list(status, "reservedFor");
    let earlier = list(before, "reservedFor");
    if !users.is_empty() && !has(status, "allocation") {
        let detail = "may not be specified when `allocated` is not set";
        errors.push(FieldError::forbidden(at_consumers, detail));
    } else if meta::is_deleting(new) && users.iter().any(|user| !earlier.contains(user)) {
        let detail =
            "new entries may not be added while `deallocationRequested` or `deletionTimestamp` are set";
        errors.push(FieldError::forbidden(at_consumers, detail));
    }
    if has(before, "allocation") && has(status, "allocation") {
        check::immutable(new, old, "status.allocation", errors);
    } else if has(status, "allocation") {
        let requests = RequestNames::new(at(new, "spec.devices"));
        allocation::validate(at(status, "allocation"), &requests, &path.child("allocation"), errors);
    }
}

fn device(device: &Value, allocated: &HashSet<DeviceId<'_>>, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    naming::validate_csi_driver(text(device, "driver"), &path.child("driver"), errors);
    slice::validate_pool_name(text(device, "pool"), &path.child("pool"), errors);
    let name = text(device, "device");
    check::report_invalid(name, names::dns1123_label(name), &path.child("device"), errors);
    allocation::validate_share_id(device, path, errors);
    if !allocated.contains(&id(device)) {
        let detail = "must be an allocated device in the claim";
        errors.push(FieldError::invalid(path, id(device).join("/"), detail));
    }
    let conditions = list(device, "conditions");
    let at_conditions = path.child("conditions");
    if conditions.len() > CONDITIONS_MAX {
        errors.push(FieldError::too_many(at_conditions, conditions.len(), CONDITIONS_MAX));
    }
    counts::validate_conditions(conditions, &at_conditions, errors);
    if has(device, "data") {
        claim::validate_raw_extension(at(device, "data"), &path.child("data"), errors);
    }
    network_data(at(device, "networkData"), &path.child("networkData"), errors);
}

fn network_data(network: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    for (name, max) in
        [("interfaceName", INTERFACE_BYTES_MAX), ("hardwareAddress", HARDWARE_ADDRESS_BYTES_MAX)]
    {
        if text(network, name).len() > max {
            errors.push(FieldError::too_long(path.child(name), max));
        }
    }
    let at_addresses = path.child("ips");
    let addresses = limit_items(list(network, "ips"), ADDRESSES_MAX, &at_addresses, errors);
    for (i, address) in addresses.iter().enumerate() {
        let address = address.as_str().unwrap_or_default();
        if !is_interface_address(address) {
            let detail = "must be a valid address in CIDR form, (e.g. 10.9.8.7/24 or 2001:db8::1/64)";
            errors.push(FieldError::invalid(at_addresses.index(i), address, detail));
        }
    }
    unique(addresses, |address| address.as_str().unwrap_or_default(), &at_addresses, errors);
}

/// Whether `text` is an address with a prefix length, in canonical form.
fn is_interface_address(text: &str) -> bool {
    let Some((address, bits)) = text.split_once('/') else { return false };
    let (Ok(ip), Ok(width)) = (address.parse::<IpAddr>(), bits.parse::<u8>()) else { return false };
    width <= if ip.is_ipv4() { 32 } else { 128 } && format!("{ip}/{width}") == text
}
