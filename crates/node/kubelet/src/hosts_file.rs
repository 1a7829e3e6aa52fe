//! `/etc/hosts`, which the containers of a pod share: the pod's own name and its `hostAliases`.
//!
//! Guests resolve names through their pod's network, which reads no files: it gets both from the sandbox
//! annotations [`coracle_cri::HOSTNAMES`] and [`coracle_cri::HOST_ALIASES`].

use std::fmt::Write as _;
use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use coracle_cri::runtime::v1 as cri;
use coracle_util::corruption;
use k8s_openapi::api::core::v1::{Container, Pod, PodSpec};

use crate::config::Config;
use crate::disk;
use crate::identity::{PodId, fqdn, hostname};

const PATH: &str = "/etc/hosts";
/// Header for host-network pods, followed by the node's own hosts file.
const HOST_NETWORK_HEADER: &str = "# Kubernetes-managed hosts file (host network).\n";
const HEADER: &str = "# Kubernetes-managed hosts file.
127.0.0.1\tlocalhost
::1\tlocalhost ip6-localhost ip6-loopback
fe00::0\tip6-localnet
fe00::0\tip6-mcastprefix
fe00::1\tip6-allnodes
fe00::2\tip6-allrouters
";

/// Renders `hostAliases`, one line per address.
pub(crate) fn render_host_aliases(spec: &PodSpec) -> String {
    let mut lines = String::new();
    for alias in spec.host_aliases.iter().flatten() {
        let names = alias.hostnames.as_deref().unwrap_or_default().join("\t");
        // Writing to a String cannot fail.
        let _ = writeln!(lines, "{}\t{names}", alias.ip);
    }
    lines
}

/// Writes the file and returns its mount; `None` if a volume is mounted there or the pod has no address.
pub(crate) fn write_and_mount(
    config: &Config,
    id: &PodId,
    pod: &Pod,
    container: &Container,
    addresses: &[String],
) -> io::Result<Option<cri::Mount>> {
    let is_taken = container.volume_mounts.iter().flatten().any(|mount| mount.mount_path == PATH);
    let Some(spec) = pod.spec.as_ref().filter(|_| !is_taken && !addresses.is_empty()) else {
        return Ok(None);
    };
    let file = host_path(config, &id.uid);
    write(&file, &content(config, id, pod, spec, addresses))?;
    Ok(Some(cri::Mount {
        container_path: PATH.to_owned(),
        host_path: file.to_string_lossy().into_owned(),
        ..Default::default()
    }))
}

/// The file that a pod's containers share.
pub(crate) fn host_path(config: &Config, uid: &str) -> PathBuf {
    config.pod_dir(uid).join("etc-hosts")
}

/// Writes in place, so that running containers see the same content. A file with a bad block is replaced.
fn write(file: &Path, content: &str) -> io::Result<()> {
    let write = || disk::create(file, 0o644)?.write_all(content.as_bytes());
    match write() {
        Err(error) if corruption::is_bad_block(&error) => {
            corruption::report(file, "replacing it");
            fs::remove_file(file)?;
            write()
        }
        written => written,
    }
}

fn content(config: &Config, id: &PodId, pod: &Pod, spec: &PodSpec, addresses: &[String]) -> String {
    let aliases = render_host_aliases(spec);
    let title = if aliases.is_empty() { "" } else { "\n# Entries added by HostAliases.\n" };
    if spec.host_network == Some(true) {
        // The node may have no hosts file.
        let node_hosts = fs::read_to_string(PATH).unwrap_or_default();
        return format!("{HOST_NETWORK_HEADER}{node_hosts}{title}{aliases}");
    }
    let name = hostname(pod);
    let names = match fqdn(config, id, pod) {
        Some(full) => format!("{full}\t{name}"),
        None => name,
    };
    let own: String = addresses.iter().map(|address| format!("{address}\t{names}\n")).collect();
    format!("{HEADER}{own}{title}{aliases}")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    #[cfg(target_os = "linux")]
    fn file_with_a_bad_block_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("etc-hosts");
        // The first page of a process is not mapped, so writing it fails with `EIO`.
        std::os::unix::fs::symlink("/proc/self/mem", &file).unwrap();

        write(&file, "hosts").unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), "hosts");
    }

    #[test]
    fn hosts_file_contains_pod_names_and_aliases() {
        let dir = tempfile::tempdir().unwrap();
        let config = Config {
            state_dir: dir.path().to_owned(),
            cluster_domain: "cluster.local".into(),
            ..Config::default()
        };
        let pod: Pod = serde_json::from_value(json!({
            "metadata": {"name": "p", "namespace": "ns", "uid": "u"},
            "spec": {
                "subdomain": "web",
                "hostAliases": [{"ip": "10.1.2.3", "hostnames": ["db", "db.example"]}],
                "containers": [{"name": "a"}, {"name": "b", "volumeMounts": [{"name": "v", "mountPath": PATH}]}],
            },
        }))
        .unwrap();
        let id = PodId::of(&pod).unwrap();
        let containers = &pod.spec.as_ref().unwrap().containers;
        let addresses = ["10.128.0.2".to_owned()];
        let mounted = write_and_mount(&config, &id, &pod, &containers[0], &addresses).unwrap().unwrap();
        let text = fs::read_to_string(mounted.host_path).unwrap();
        assert!(text.contains("\n10.128.0.2\tp.web.ns.svc.cluster.local\tp\n"), "{text}");
        assert!(text.ends_with("\n10.1.2.3\tdb\tdb.example\n"), "{text}");
        assert_eq!(write_and_mount(&config, &id, &pod, &containers[1], &addresses).unwrap(), None);

        let mut node_hosts = pod.clone();
        node_hosts.spec.as_mut().unwrap().host_network = Some(true);
        let mounted =
            write_and_mount(&config, &id, &node_hosts, &containers[0], &addresses).unwrap().unwrap();
        let text = fs::read_to_string(mounted.host_path).unwrap();
        assert!(text.starts_with(HOST_NETWORK_HEADER) && !text.contains("10.128.0.2"), "{text}");
        assert!(text.ends_with("\n10.1.2.3\tdb\tdb.example\n"), "{text}");
    }
}
