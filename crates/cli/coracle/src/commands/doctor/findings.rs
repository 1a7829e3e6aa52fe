//! Turns facts about a machine into findings. Performs no I/O itself.

use std::io::{self, ErrorKind};
use std::path::Path;

use coracle_api::meta::{self, text};
use coracle_bootstrap::certificates::Certificate;
use coracle_confinement::Support;
use hyper_util::client::proxy::matcher::Matcher;
use jiff::Timestamp;
use serde_json::Value;

use crate::terminal;

/// Default free-disk percentages below which nodes evict pods and garbage-collect images.
const EVICTION_PERCENT: u64 = 5;
const IMAGE_GC_PERCENT: u64 = 15;
/// Below this open-file limit, a few hundred connections exhaust the gateway's half of it.
const FILES_MIN: u64 = 4096;
/// Linux's default, which is enough for all containers of a node.
const MEMORY_MAPS_MIN: u64 = 65_530;
/// The `vm.overcommit_memory` mode that accounts for every writable mapping.
const OVERCOMMIT_NEVER: u64 = 2;
/// Clock skew in seconds beyond which tokens and Leases misbehave.
const SKEW_S_MAX: u64 = 30;
/// 2026-01-01. A machine without an RTC battery reports an earlier time until it synchronizes.
const EARLIEST_TIME_S: i64 = 1_767_225_600;
const SET_CLOCK: &str = "Synchronize the clock with `timedatectl set-ntp true`.";

/// The severity of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Level {
    Ok,
    /// A cluster can run, but with limitations.
    Warning,
    Problem,
}

/// One line of the report.
#[derive(Debug)]
pub(super) struct Finding {
    pub(super) level: Level,
    pub(super) subject: &'static str,
    pub(super) text: String,
    /// The suggested fix; empty if none is needed.
    pub(super) hint: String,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum PortUse {
    ApiServer,
    Peers,
    Gateway { fallback: u16 },
}

/// File system capacity as seen by an unprivileged user.
pub(super) struct Disk {
    pub(super) free_bytes: u64,
    pub(super) bytes: u64,
    pub(super) free_inodes: u64,
    /// 0 if the file system has no fixed inode count.
    pub(super) inodes: u64,
}

/// Resource limits. `None` means unlimited or unknown.
#[derive(Default)]
pub(super) struct Limits {
    pub(super) files: Option<u64>,
    pub(super) address_space_bytes: Option<u64>,
    pub(super) memory_maps: Option<u64>,
    pub(super) overcommit_mode: Option<u64>,
}

pub(super) fn check_port(
    port: u16,
    purpose: PortUse,
    bind: &dyn Fn(u16) -> Result<(), ErrorKind>,
) -> Finding {
    let Err(error) = bind(port) else { return ok("ports", format!("port {port} is available")) };
    let text = format!("cannot bind port {port}: {error}");
    let stop = format!("Stop the process that uses the port (see `ss -ltnp sport = :{port}`), or");
    match purpose {
        _ if error == ErrorKind::AddrNotAvailable => {
            finding(Level::Problem, "ports", text, "Set --bind-address to an IP address of this machine.")
        }
        PortUse::ApiServer => {
            finding(Level::Problem, "ports", text, format!("{stop} choose another port with --port."))
        }
        PortUse::Peers => {
            finding(Level::Warning, "ports", text, format!("{stop} set --peer-port on `coracle server`."))
        }
        PortUse::Gateway { fallback } if error == ErrorKind::PermissionDenied => {
            let (level, instead) = match bind(fallback) {
                Ok(()) => (Level::Ok, format!("the gateway will use port {fallback}")),
                Err(error) => (Level::Warning, format!("cannot bind fallback port {fallback}: {error}")),
            };
            let hint =
                "To allow privileged ports, run `sudo setcap cap_net_bind_service=+ep $(which coracle)`.";
            finding(level, "ports", format!("{text}; {instead}"), hint)
        }
        PortUse::Gateway { .. } => finding(
            Level::Warning,
            "ports",
            text,
            format!("{stop} set --gateway-http-port and --gateway-https-port."),
        ),
    }
}

pub(super) fn check_disk(dir: &Path, disk: io::Result<Disk>) -> Finding {
    let disk = match disk {
        Ok(disk) => disk,
        Err(error) => {
            let text = format!("{} is not writable: {error}", dir.display());
            return finding(
                Level::Problem,
                "disk",
                text,
                "Choose another directory with --data-dir, or use --ephemeral.",
            );
        }
    };
    let percent = |free: u64, all: u64| free.saturating_mul(100).checked_div(all).unwrap_or(100);
    let bytes = percent(disk.free_bytes, disk.bytes);
    let inodes = percent(disk.free_inodes, disk.inodes);
    let text = format!(
        "{} has {} MiB ({bytes}%) of space and {inodes}% of inodes free",
        dir.display(),
        disk.free_bytes >> 20
    );
    if bytes.min(inodes) < EVICTION_PERCENT {
        let hint = format!(
            "Pods are evicted below {EVICTION_PERCENT}%. Free up disk space, or lower \
                 --eviction-hard."
        );
        finding(Level::Problem, "disk", text, hint)
    } else if bytes < IMAGE_GC_PERCENT {
        let hint = "Unused images, including loaded ones, will be deleted. Free up disk space, or raise \
             --image-gc-high-threshold.";
        finding(Level::Warning, "disk", text, hint)
    } else {
        ok("disk", text)
    }
}

pub(super) fn check_limits(limits: &Limits) -> Vec<Finding> {
    let warning = |text: String, hint: &str| finding(Level::Warning, "limits", text, hint);
    let files = limits.files.filter(|files| *files < FILES_MIN).map(|files| {
        warning(
            format!("the open file limit is only {files}"),
            "Raise `ulimit -Hn`, or LimitNOFILE in the systemd unit.",
        )
    });
    let space = limits.address_space_bytes.map(|bytes| {
        let text =
            format!("address space is limited to {} GiB, but each container reserves 4 GiB", bytes >> 30);
        warning(text, "Remove the `ulimit -v` or LimitAS limit. Reserved address space uses no memory.")
    });
    let maps = limits.memory_maps.filter(|maps| *maps < MEMORY_MAPS_MIN).map(|maps| {
        let hint = format!("Run `sysctl vm.max_map_count={MEMORY_MAPS_MIN}`.");
        warning(format!("only {maps} memory maps are allowed, and each container needs 6"), &hint)
    });
    let overcommit = (limits.overcommit_mode == Some(OVERCOMMIT_NEVER)).then(|| {
        warning(
            "memory overcommit is disabled, so reserved stacks count as used memory".to_owned(),
            "Run `sysctl vm.overcommit_memory=0`.",
        )
    });
    or_ok(
        [files, space, maps, overcommit].into_iter().flatten(),
        ok("limits", "open file and address space limits are sufficient"),
    )
}

/// Checks the proxy settings. The proxy URL is not printed, since it may contain a password.
pub(super) fn check_proxy(server: &str, proxies: &Matcher) -> Finding {
    let is_proxied = |url: &str| url.parse().is_ok_and(|url| proxies.intercept(&url).is_some());
    if is_proxied(server) {
        let host = server.parse::<http::Uri>().ok().and_then(|url| url.host().map(str::to_owned));
        let hint = format!("Add {} to NO_PROXY.", host.unwrap_or_default());
        finding(
            Level::Warning,
            "proxies",
            format!("clients may send requests for {server} to HTTPS_PROXY"),
            hint,
        )
    } else if is_proxied("https://registry.invalid") {
        ok("proxies", "image pulls use HTTPS_PROXY; API requests bypass it")
    } else {
        ok("proxies", "no HTTPS proxy is configured")
    }
}

pub(super) fn check_clock_skew(now: Timestamp, server: Option<Timestamp>) -> Finding {
    let text = format!("system time is {}", now.strftime("%F %T UTC"));
    match server.map(|server| now.as_second().abs_diff(server.as_second())) {
        _ if now.as_second() < EARLIEST_TIME_S => finding(Level::Problem, "clock", text, SET_CLOCK),
        Some(skew) if skew > SKEW_S_MAX => finding(
            Level::Problem,
            "clock",
            format!("{text}, which differs from the API server by {skew}s"),
            SET_CLOCK,
        ),
        Some(_) => ok("clock", format!("{text}, in sync with the API server")),
        None => ok("clock", text),
    }
}

/// Reports the confinement level that worker processes reach on this machine.
pub(super) fn check_confinement(support: Support) -> Finding {
    let text = format!("{}: {support}", format!("{:?}", support.level()).to_lowercase());
    let hint = match (support.has_seccomp, support.landlock_abi) {
        (true, Some(_)) => return ok("confinement", text),
        (true, None) => "Use Linux 5.13 or later, and add `landlock` to the `lsm=` boot parameter.",
        (false, _) => "Run untrusted pods only on Linux, with the seccomp and Landlock system calls allowed.",
    };
    finding(Level::Warning, "confinement", text, hint)
}

/// Checks certificate validity. Node certificates are normally renewed well before the last tenth of their
/// lifetime.
pub(super) fn check_certificates(certificates: &[Certificate], now: Timestamp) -> Vec<Finding> {
    let check = |Certificate { path, not_before, not_after }: &Certificate| {
        let is_ca = path.to_string_lossy().ends_with("ca.crt");
        let for_ca =
            "Restart each server. If the CA is not renewed, run `coracle admin pki rotate-ca start`.";
        let remedy = |for_node| if is_ca { for_ca } else { for_node };
        let path = path.display();
        let date = |time: &Timestamp| time.strftime("%F %T UTC");
        let (level, text, hint) = if now < *not_before {
            (Level::Problem, format!("{path} is not valid until {}", date(not_before)), SET_CLOCK)
        } else if now > *not_after {
            let hint = remedy("Rejoin with a token from `coracle join-token create --device` or `--agent`.");
            (Level::Problem, format!("{path} expired at {}", date(not_after)), hint)
        } else if not_after.duration_since(now) < not_after.duration_since(*not_before) / 10 {
            (
                Level::Warning,
                format!("{path} expires at {}", date(not_after)),
                remedy("On a node, run `coracle admin pki rotate`."),
            )
        } else {
            return None;
        };
        Some(finding(level, "certificates", text, hint))
    };
    let summary = match certificates.len() {
        0 => "no certificates found".to_owned(),
        1 => "1 certificate is valid".to_owned(),
        count => format!("{count} certificates are valid"),
    };
    or_ok(certificates.iter().filter_map(check), ok("certificates", summary))
}

pub(super) fn unreadable_certificates(error: &anyhow::Error) -> Finding {
    finding(
        Level::Problem,
        "certificates",
        terminal::describe(error).0,
        "Run as the directory's owner, or restore the file.",
    )
}

/// Checks the conditions of each Node in a NodeList.
pub(super) fn check_nodes(server: &str, nodes: anyhow::Result<Value>) -> Vec<Finding> {
    let nodes = match nodes {
        Ok(list) => list["items"].as_array().cloned().unwrap_or_default(),
        Err(error) => {
            let hint = "Start the cluster with `coracle up`, or point KUBECONFIG at a running cluster.";
            let text = format!("{server}: {}", terminal::describe(&error).0);
            return vec![finding(Level::Problem, "cluster", text, hint)];
        }
    };
    let problems = nodes.iter().flat_map(|node| {
        let conditions = node["status"]["conditions"].as_array().into_iter().flatten();
        conditions.filter(|condition| (condition["type"] == "Ready") != (condition["status"] == "True")).map(
            |condition| {
                let [type_, status, message] = ["type", "status", "message"].map(|key| text(condition, key));
                let name = meta::name(node);
                let hint =
                    format!("Check `kubectl describe node {name}`, and run `coracle doctor` on that node.");
                finding(
                    Level::Problem,
                    "cluster",
                    format!("node {name} has {type_}={status}: {message}"),
                    hint,
                )
            },
        )
    });
    or_ok(problems, ok("cluster", format!("{server} is reachable; ready nodes: {}", nodes.len())))
}

pub(super) fn finding(level: Level, subject: &'static str, text: String, hint: impl Into<String>) -> Finding {
    Finding { level, subject, text, hint: hint.into() }
}

fn ok(subject: &'static str, text: impl Into<String>) -> Finding {
    finding(Level::Ok, subject, text.into(), "")
}

fn or_ok(findings: impl Iterator<Item = Finding>, ok: Finding) -> Vec<Finding> {
    let findings: Vec<_> = findings.collect();
    if findings.is_empty() { vec![ok] } else { findings }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn findings_have_expected_level_and_hint() {
        let at = |second: i64| Timestamp::from_second(EARLIEST_TIME_S + second).unwrap();
        let space = |free_bytes, free_inodes, inodes| {
            check_disk("/d".as_ref(), Ok(Disk { free_bytes, bytes: 100, free_inodes, inodes }))
        };
        let certificate = |now| {
            check_certificates(
                &[Certificate { path: "a.crt".into(), not_before: at(100), not_after: at(200) }],
                at(now),
            )
            .remove(0)
        };
        let low_ports = |port| if port < 1024 { Err(ErrorKind::PermissionDenied) } else { Ok(()) };
        let gateway = PortUse::Gateway { fallback: 8080 };
        let proxies = |no: &str| Matcher::builder().https("http://proxy.test").no(no).build_lossy();
        let node = |type_, status| {
            let conditions = json!([{"type": type_, "status": status}]);
            let list = json!({"items": [{"metadata": {"name": "n"}, "status": {"conditions": conditions}}]});
            check_nodes("s", Ok(list)).remove(0)
        };
        let table = [
            (check_port(6443, PortUse::ApiServer, &|_| Err(ErrorKind::AddrInUse)), Level::Problem, "--port"),
            (check_port(80, gateway, &low_ports), Level::Ok, "setcap"),
            (check_port(80, gateway, &|_| Err(ErrorKind::PermissionDenied)), Level::Warning, "setcap"),
            (space(50, 0, 0), Level::Ok, ""),
            (space(10, 50, 100), Level::Warning, "--image-gc-high-threshold"),
            (space(50, 1, 100), Level::Problem, "--eviction-hard"),
            (check_limits(&Limits::default()).remove(0), Level::Ok, ""),
            (
                check_limits(&Limits { files: Some(1024), ..Limits::default() }).remove(0),
                Level::Warning,
                "ulimit -Hn",
            ),
            (
                check_proxy("https://192.0.2.1:6443", &proxies("")),
                Level::Warning,
                "Add 192.0.2.1 to NO_PROXY",
            ),
            (check_proxy("https://192.0.2.1:6443", &proxies("192.0.2.0/24")), Level::Ok, ""),
            (check_clock_skew(Timestamp::UNIX_EPOCH, None), Level::Problem, "timedatectl"),
            (check_clock_skew(at(0), Some(at(31))), Level::Problem, "timedatectl"),
            (check_clock_skew(at(1), Some(at(0))), Level::Ok, ""),
            (check_confinement(Support { has_seccomp: true, landlock_abi: Some(1) }), Level::Ok, ""),
            (check_confinement(Support { has_seccomp: true, landlock_abi: None }), Level::Warning, "lsm="),
            (check_confinement(Support::default()), Level::Warning, "seccomp"),
            (certificate(99), Level::Problem, "timedatectl"),
            (certificate(180), Level::Ok, ""),
            (certificate(195), Level::Warning, "pki rotate"),
            (certificate(201), Level::Problem, "token"),
            (node("Ready", "True"), Level::Ok, ""),
            (node("Ready", "Unknown"), Level::Problem, "describe node n"),
            (node("DiskPressure", "True"), Level::Problem, "describe node n"),
        ];
        for (finding, level, hint) in table {
            assert_eq!(finding.level, level, "{finding:?}");
            assert!(finding.hint.contains(hint), "{finding:?}");
        }
    }

    #[test]
    fn a_finding_names_each_cause_once() {
        let error = || anyhow::anyhow!("timed out").context("a: timed out");
        assert_eq!(unreadable_certificates(&error()).text, "a: timed out");
        assert_eq!(check_nodes("s", Err(error()))[0].text, "s: a: timed out");
    }

    #[test]
    fn no_certificates_are_not_reported_as_valid() {
        assert_eq!(check_certificates(&[], Timestamp::UNIX_EPOCH)[0].text, "no certificates found");
    }
}
