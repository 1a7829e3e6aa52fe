//! `kubeadmConfigPatches`, of which node labels, taints, feature gates and the API server's flags are honored.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use coracle_cluster::NodeSpec;
use coracle_hint::Message;
use coracle_objects::node_registration::parse_taint;
use k8s_openapi::api::core::v1::Taint;
use serde::Deserialize;
use serde_json::Value;

const API_SERVER_ARGS: &str = "ClusterConfiguration.apiServer.extraArgs.";
/// The endings of the flags whose values are files.
const FILE_FLAGS: [&str; 3] = ["-file", "-config", "-path"];

/// A directory or file of the node that the API server's container mounts.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Volume {
    host_path: PathBuf,
    mount_path: PathBuf,
}

/// Applies patches to a node, and adds a warning for the other fields in them. `is_first` is whether kubeadm would
/// initialize the cluster on this node instead of joining it. For that node, returns the API server's flags.
/// Coracle has one set of feature gates, so those of the other components become such flags too, for any node.
pub(super) fn apply<'a>(
    patches: impl Iterator<Item = &'a String>,
    is_first: bool,
    node: &mut NodeSpec,
    warnings: &mut Vec<Message>,
) -> Result<Vec<(String, String)>> {
    let mut gates = Vec::new();
    let mut args = Vec::new();
    let mut volumes = Vec::<Volume>::new();
    let mut ignored = Vec::new();
    let mut taints = Vec::<Taint>::new();
    for (path, value) in merge(patches)? {
        let (kind, field) = path.split_once('.').unwrap_or_default();
        let invalid = || format!("invalid {path}");
        let text = scalar(&value);
        let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
        match field {
            "kind" | "apiVersion" | "metadata.name" => {}
            // This is meant for other nodes.
            _ if kind == if is_first { "JoinConfiguration" } else { "InitConfiguration" } => {}
            "nodeRegistration.kubeletExtraArgs.node-labels" => {
                let labels = items.map(|label| label.split_once('=').unwrap_or((label, "")));
                node.labels.extend(labels.map(|(key, value)| (key.to_owned(), value.to_owned())));
            }
            "nodeRegistration.kubeletExtraArgs.register-with-taints" => {
                taints = items.map(parse_taint).collect::<Result<_, _>>().with_context(invalid)?;
            }
            "registerWithTaints" => taints = serde_json::from_value(value).with_context(invalid)?,
            "nodeRegistration.taints" => node.taints = serde_json::from_value(value).with_context(invalid)?,
            "apiServer.extraVolumes" => volumes = serde_json::from_value(value).with_context(invalid)?,
            "apiServer.certSANs" => {
                let names: Vec<String> = serde_json::from_value(value).with_context(invalid)?;
                args.extend(names.into_iter().map(|name| ("tls-san".to_owned(), name)));
            }
            "controllerManager.extraArgs.feature-gates"
            | "scheduler.extraArgs.feature-gates"
            | "nodeRegistration.kubeletExtraArgs.feature-gates" => gates.push(scalar(&value)),
            // Those of a ClusterConfiguration concern only kubeadm.
            _ if kind != "ClusterConfiguration" && field.starts_with("featureGates.") => {
                gates.push(format!("{}={text}", field.trim_start_matches("featureGates.")));
            }
            _ => match path.strip_prefix(API_SERVER_ARGS) {
                Some(name) => args.push((name.to_owned(), scalar(&value))),
                None => ignored.push(format!("{kind}.{field}")),
            },
        }
    }
    node.taints.retain(|old| !taints.iter().any(|new| new.key == old.key && new.effect == old.effect));
    node.taints.extend(taints);
    let warning = Message::new(format!(
        "ignoring {} in kubeadmConfigPatches: Coracle does not use kubeadm",
        ignored.join(", ")
    ));
    if !ignored.is_empty() && !warnings.contains(&warning) {
        warnings.push(warning);
    }

    let mut flags: Vec<_> = gates.into_iter().map(|gate| ("feature-gates".to_owned(), gate)).collect();
    if is_first {
        flags.extend(resolve_files(args, &volumes, node, warnings));
    }
    Ok(flags)
}

/// The text of a value that may be an unquoted boolean or number.
pub(super) fn scalar(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// Replaces the paths in the API server's container with those on this machine. Drops flags whose files have none.
fn resolve_files(
    mut args: Vec<(String, String)>,
    volumes: &[Volume],
    node: &NodeSpec,
    warnings: &mut Vec<Message>,
) -> Vec<(String, String)> {
    let mut can_audit = true;
    args.retain_mut(|(name, value)| {
        let is_file =
            name.as_str() != "runtime-config" && FILE_FLAGS.iter().any(|&ending| name.ends_with(ending));
        if !is_file || value.as_str() == "-" {
            return true;
        }
        let path = PathBuf::from(value.as_str());
        let path = rebase(&path, volumes.iter().map(|volume| (&*volume.mount_path, &*volume.host_path)))
            .unwrap_or(path);
        let Some(path) = rebase(&path, node.mounts.iter().map(|mount| (&*mount.target, &*mount.source)))
        else {
            let warning =
                Message::new(format!("ignoring --{name}={value}: the path exists only in kind's nodes"));
            warnings.push(warning.hint("add it to the extraMounts of the first control-plane node"));
            can_audit &= !matches!(name.as_str(), "audit-log-path" | "audit-policy-file");
            return false;
        };
        *value = path.display().to_string();
        true
    });
    args.retain(|(name, _)| can_audit || !(name.starts_with("audit-log-") || name == "audit-policy-file"));
    args
}

/// Resolves `path` through the innermost mount that contains it. Mounts are pairs of a target and a source.
fn rebase<'a>(path: &Path, mounts: impl Iterator<Item = (&'a Path, &'a Path)>) -> Option<PathBuf> {
    let containing = mounts.filter_map(|(target, source)| Some((source, path.strip_prefix(target).ok()?)));
    let (source, rest) = containing.min_by_key(|(_, rest)| rest.as_os_str().len())?;
    // `join` would append a slash to a mounted file.
    Some(source.components().chain(rest.components()).collect())
}

/// The fields of all patches, as `Kind.path`. A later patch replaces a field, or removes it with `null`.
fn merge<'a>(patches: impl Iterator<Item = &'a String>) -> Result<Vec<(String, Value)>> {
    let mut merged = Vec::<(String, Value)>::new();
    for patch in patches {
        let patch: Value = coracle_json::yaml::parse(patch).context("failed to parse a patch")?;
        let mut fields = Vec::new();
        flatten(patch["kind"].as_str().context("kind is required")?, &patch, &mut fields);
        merged.retain(|old| fields.iter().all(|new| new.0 != old.0));
        let fields = fields.into_iter().filter(|(_, value)| !value.is_null());
        merged.extend(fields.map(|(path, value)| (path, value.clone())));
    }
    Ok(merged)
}

/// Lists the fields below `path` that are not mappings.
fn flatten<'a>(path: &str, value: &'a Value, fields: &mut Vec<(String, &'a Value)>) {
    match value {
        Value::Object(map) => {
            map.iter().for_each(|(key, value)| flatten(&format!("{path}.{key}"), value, fields))
        }
        // From kubeadm's v1beta4 on, arguments are lists of names and values.
        Value::Array(arguments) if path.ends_with("Args") => {
            let name = |argument: &Value| format!("{path}.{}", argument["name"].as_str().unwrap_or_default());
            fields.extend(arguments.iter().map(|argument| (name(argument), &argument["value"])));
        }
        _ => fields.push((path.to_owned(), value)),
    }
}
