//! The files with which a node starts without a server.
//!
//! | File | Change | What the earlier build does with the result |
//! |---|---|---|
//! | `routing.json` | Each node has `is_device` | Ignores the field |
//! | `gateway.json` | Each rule's source has `uid` | Ignores the field |
//! | `port-owners` | Has a checksum | Skips that line |
//! | `runtime/pod-cidr` | Is copied to `runtime/pod.cidr`, with a checksum | Keeps using the original |
//! | `tunnel-port` | Is copied to `tunnel.port`, with a checksum | Keeps using the original |
//!
//! Corrupt files stay as they are, so that their readers report them.

use std::fs;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use anyhow::{Context as _, Result};
use coracle_util::disk_fault::DiskFault;
use coracle_util::{corruption, durable, sealed};
use serde_json::{Map, Value};

/// Returns the new content of a file, or `None` if it is current or corrupt.
type Conversion = fn(&str) -> Option<String>;

/// The files that are converted in place.
const CONVERSIONS: [(&str, Conversion); 3] = [
    ("routing.json", convert_routing),
    ("gateway.json", convert_gateway),
    ("port-owners", convert_port_owners),
];

/// A file that gets a new name, because the earlier build cannot read it with a checksum.
struct Renamed {
    from: &'static str,
    to: &'static str,
    conversion: Conversion,
}

const RENAMED: [Renamed; 2] = [
    Renamed { from: "runtime/pod-cidr", to: "runtime/pod.cidr", conversion: convert_pod_cidr },
    Renamed { from: "tunnel-port", to: "tunnel.port", conversion: convert_tunnel_port },
];

pub(super) fn prepare(node: &Path) -> Result<()> {
    for (name, conversion) in CONVERSIONS {
        let path = node.join(name);
        convert(&path, &path, conversion)?;
    }

    for file in RENAMED {
        let to = node.join(file.to);
        if read(&to)?.is_none() {
            convert(&node.join(file.from), &to, file.conversion)?;
        }
    }
    Ok(())
}

pub(super) fn clean_up(node: &Path) -> Result<()> {
    for file in RENAMED {
        let path = node.join(file.from);
        durable::remove_file(&path).with_context(|| format!("failed to remove {}", path.display()))?;
    }
    Ok(())
}

fn convert(from: &Path, to: &Path, conversion: Conversion) -> Result<()> {
    let Some(converted) = read(from)?.as_deref().and_then(conversion) else { return Ok(()) };
    match durable::write(to, converted) {
        // The node starts as it does with a corrupt checkpoint, and the next start repeats the conversion.
        Err(error) if DiskFault::from_error(&error).is_some() => {
            tracing::warn!(path = %to.display(), %error, "failed to migrate file");
            Ok(())
        }
        written => written.with_context(|| format!("failed to write {}", to.display())),
    }
}

/// Returns `None` if the file is missing, has a bad block, or is not text.
fn read(path: &Path) -> Result<Option<String>> {
    match fs::read(path) {
        Ok(bytes) => Ok(String::from_utf8(bytes).ok()),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        Err(error) if corruption::is_bad_block(&error) => Ok(None),
        Err(error) => Err(error).with_context(|| format!("failed to read {}", path.display())),
    }
}

fn convert_routing(text: &str) -> Option<String> {
    edit_checkpoint(text, |checkpoint| {
        let nodes = checkpoint.pointer_mut("/view/routing/nodes").and_then(Value::as_array_mut);
        for node in nodes.into_iter().flatten().filter_map(Value::as_object_mut) {
            node.entry("is_device").or_insert(Value::Bool(false));
        }
    })
}

fn convert_gateway(text: &str) -> Option<String> {
    edit_checkpoint(text, |checkpoint| {
        if let Some(table) = checkpoint.get_mut("table") {
            add_source_uids(table);
        }
    })
}

/// The UID only separates traffic histories, and the first sync replaces it.
fn add_source_uids(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(add_source_uids),
        Value::Object(fields) => {
            if let Some(Value::Object(source)) = fields.get_mut("source")
                && source.get("kind").is_some_and(Value::is_string)
            {
                source.entry("uid").or_insert(Value::String(String::new()));
            }
            fields.values_mut().for_each(add_source_uids);
        }
        _ => {}
    }
}

/// Applies `edit` to a sealed JSON object. Returns the sealed result if it differs.
fn edit_checkpoint(text: &str, edit: impl FnOnce(&mut Value)) -> Option<String> {
    let json = sealed::verify(text.as_bytes()).ok()?;
    let mut fields: Map<String, Value> = serde_json::from_slice(json).ok()?;
    fields.retain(|name, _| name != "crc32");
    let original = Value::Object(fields);

    let mut edited = original.clone();
    edit(&mut edited);
    if edited == original {
        return None;
    }
    String::from_utf8(sealed::seal(edited.to_string().as_bytes())).ok()
}

/// Each line is `PROTOCOL ADDRESS:PORT OWNER`.
fn convert_port_owners(text: &str) -> Option<String> {
    let has_socket =
        |line: &str| line.split(' ').nth(1).is_some_and(|word| word.parse::<SocketAddr>().is_ok());
    text.lines().all(has_socket).then(|| sealed::seal_text(text))
}

fn convert_pod_cidr(text: &str) -> Option<String> {
    let range = text.lines().next_back()?;
    let (address, length) = range.split_once('/')?;
    let is_range = address.parse::<IpAddr>().is_ok() && length.parse::<u8>().is_ok();
    if is_range { seal_if_intact(text, range) } else { None }
}

fn convert_tunnel_port(text: &str) -> Option<String> {
    let port: u16 = text.lines().next_back()?.parse().ok()?;
    seal_if_intact(text, &format!("{port}\n"))
}

/// Seals `value` if `text` is that value, with or without the checksum that the later build has written.
fn seal_if_intact(text: &str, value: &str) -> Option<String> {
    let converted = sealed::seal_text(value);
    (text == value || text == converted).then_some(converted)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use serde_json::json;

    use super::*;

    fn seal(value: &Value) -> String {
        String::from_utf8(sealed::seal(value.to_string().as_bytes())).unwrap()
    }

    /// The names and the old and new contents of the files that are converted in place.
    fn examples() -> [(&'static str, String, String); 3] {
        let routing = |node: Value| seal(&json!({"format": 1, "view": {"routing": {"nodes": [node]}}}));
        let gateway = |source: Value| seal(&json!({"format": 2, "table": {"rules": [{"source": source}]}}));
        let owners = "TCP 0.0.0.0:1883 plant\nUDP [::]:53 dns\n";
        [
            (
                "routing.json",
                routing(json!({"name": "a"})),
                routing(json!({"name": "a", "is_device": false})),
            ),
            (
                "gateway.json",
                gateway(json!({"kind": "Ingress"})),
                gateway(json!({"kind": "Ingress", "uid": ""})),
            ),
            ("port-owners", owners.to_owned(), sealed::seal_text(owners)),
        ]
    }

    fn new_node() -> tempfile::TempDir {
        let node = tempfile::tempdir().unwrap();
        fs::create_dir(node.path().join("runtime")).unwrap();
        node
    }

    #[test]
    fn converts_each_file_once() {
        for (name, old, new) in examples() {
            let node = new_node();
            let path = node.path().join(name);
            fs::write(&path, old).unwrap();
            prepare(node.path()).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), new);

            let inode = path.metadata().unwrap().ino();
            prepare(node.path()).unwrap();
            assert_eq!(path.metadata().unwrap().ino(), inode, "{name}");
        }
    }

    #[test]
    fn does_not_hide_corruption() {
        for (name, _, new) in examples() {
            let node = new_node();
            let path = node.path().join(name);
            let corrupt = new.replace('1', "3").replace("Ingress", "Egress");
            fs::write(&path, &corrupt).unwrap();
            prepare(node.path()).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), corrupt);
        }
        assert_eq!(convert_tunnel_port(&sealed::seal_text("40001\n").replace("40001", "40003")), None);
    }

    #[test]
    fn previous_version_keeps_its_files_until_the_clean_up() {
        for (file, value) in RENAMED.iter().zip(["10.48.1.0/24", "40001\n"]) {
            for old in [value.to_owned(), sealed::seal_text(value)] {
                let node = new_node();
                let original = node.path().join(file.from);
                fs::write(&original, &old).unwrap();
                prepare(node.path()).unwrap();
                assert_eq!(fs::read_to_string(&original).unwrap(), old);

                clean_up(node.path()).unwrap();
                clean_up(node.path()).unwrap();
                assert!(!original.exists());
                assert_eq!(sealed::read_text(&node.path().join(file.to), "").unwrap(), value);
            }
        }
    }
}
