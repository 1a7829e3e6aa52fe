//! Read-only `mount` and `sysctl`, backed by `/proc`. Mounts and kernel parameters are set in the pod spec.

use std::fs;

use crate::CommandResult;
use crate::files::{failed, options};
use crate::io::Io;
use crate::paths::{is_dir, list};

pub const MOUNTS: &str = "/proc/mounts";
const SYSCTLS: &str = "/proc/sys";

/// `mount [-t TYPE[,TYPE…]]`
pub fn mount(args: &[String], io: &mut Io) -> CommandResult {
    let types = match args {
        [] => None,
        [option, types] if option == "-t" => Some(types),
        _ => return Err("Operation not permitted: use volumeMounts in the pod spec".to_owned()),
    };
    for line in fs::read_to_string(MOUNTS).map_err(failed(MOUNTS))?.lines() {
        if let [source, at, kind, options, ..] = line.split(' ').collect::<Vec<_>>()[..]
            && types.is_none_or(|types| types.split(',').any(|wanted| wanted == kind))
        {
            io.println(&format!("{source} on {} type {kind} ({options})", at.replace("\\040", " ")))?;
        }
    }
    Ok(0)
}

/// `sysctl [-n] -a|NAME…`
pub fn sysctl(args: &[String], io: &mut Io) -> CommandResult {
    let (flags, mut names) = options(args, "anw")?;
    if flags.contains('w') || names.iter().any(|name| name.contains('=')) {
        return Err("Read-only file system: use securityContext.sysctls to set kernel parameters".to_owned());
    }
    if flags.contains('a') {
        names.push("");
    }
    if names.is_empty() {
        return Err("usage: sysctl [-n] -a|NAME…".to_owned());
    }
    names.iter().try_for_each(|name| show(&name.replace('.', "/"), !flags.contains('n'), io)).map(|()| 0)
}

/// Prints the parameter or subtree at `path`, relative to [`SYSCTLS`].
fn show(path: &str, with_name: bool, io: &mut Io) -> Result<(), String> {
    let full_path = format!("{SYSCTLS}/{path}");
    let name = path.trim_start_matches('/').replace('/', ".");
    if is_dir(&full_path) {
        return list(&full_path)?
            .iter()
            .try_for_each(|entry| show(&format!("{path}/{entry}"), with_name, io));
    }
    let value = fs::read_to_string(&full_path).map_err(|_| format!("error: '{name}' is an unknown key"))?;
    let value = value.trim_end();
    io.println(&if with_name { format!("{name} = {value}") } else { value.to_owned() })
}
