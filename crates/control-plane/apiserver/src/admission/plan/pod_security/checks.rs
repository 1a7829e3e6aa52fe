//! The individual Pod Security checks. Each reports the offenders and the violation in kube-apiserver's
//! wording.

use std::collections::BTreeSet;

use coracle_objects::pod::SAFE_SYSCTLS;
use serde_json::Value;

use super::{Level, LevelVersion};
use crate::admission::plan::{list, text};

/// Checks a pod or pod template and returns the violation, if any.
pub(super) type Check = fn(pod: &Value, standard: LevelVersion) -> Option<String>;

/// The `baseline` checks, in reporting order.
pub(super) const BASELINE: [Check; 12] = [
    app_armor,
    added_capabilities,
    host_namespaces,
    host_paths,
    host_ports,
    probed_hosts,
    privileged,
    proc_mount,
    selinux,
    seccomp,
    sysctls,
    host_process,
];
/// The additional checks of `restricted`.
pub(super) const RESTRICTED: [Check; 7] = [
    escalation,
    restricted_capabilities,
    restricted_proc_mount,
    volume_types,
    run_as_non_root,
    run_as_user,
    restricted_seccomp,
];

/// Capabilities that containers may add at the baseline.
const CAPABILITIES: [&str; 13] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];
/// Volume types that `restricted` allows.
const VOLUMES: [&str; 9] = [
    "configMap",
    "csi",
    "downwardAPI",
    "emptyDir",
    "ephemeral",
    "image",
    "persistentVolumeClaim",
    "projected",
    "secret",
];
const SELINUX_TYPES: [&str; 5] =
    ["", "container_t", "container_init_t", "container_kvm_t", "container_engine_t"];
/// Prefix of the legacy annotations that set a container's AppArmor profile.
const APP_ARMOR: &str = "container.apparmor.security.beta.kubernetes.io/";
/// The probes and lifecycle handlers that can name a host.
const PROBES: [&str; 5] =
    ["livenessProbe", "readinessProbe", "startupProbe", "lifecycle/postStart", "lifecycle/preStop"];

fn spec(pod: &Value) -> &Value {
    pod.get("spec").unwrap_or(&Value::Null)
}

/// All containers of a pod, including init and ephemeral ones.
fn containers(spec: &Value) -> impl Iterator<Item = &Value> {
    let all = ["/initContainers", "/containers", "/ephemeralContainers"].into_iter();
    all.flat_map(|pointer| list(spec, pointer))
}

/// A setting in the security context of a pod's spec or of a container.
fn setting<'a>(owner: &'a Value, name: &str) -> Option<&'a Value> {
    owner.pointer(&format!("/securityContext/{name}")).filter(|value| !value.is_null())
}

/// Whether the pod runs in a user namespace, where root is unprivileged on the node.
fn has_user_namespace(pod: &Value, standard: LevelVersion) -> bool {
    standard.is_at_least(35) && spec(pod).get("hostUsers") == Some(&Value::Bool(false))
}

fn is_windows(pod: &Value, standard: LevelVersion) -> bool {
    standard.is_at_least(25) && text(pod, "/spec/os/name") == "windows"
}

fn quoted(items: &[String]) -> String {
    items.iter().map(|item| format!("\"{item}\"")).collect::<Vec<_>>().join(", ")
}

/// `container "a"` or `containers "a", "b"`.
fn noun_list(noun: &str, items: &[String]) -> String {
    format!("{noun}{} {}", if items.len() == 1 { "" } else { "s" }, quoted(items))
}

/// Returns the names of the containers in which `find` finds forbidden values, and those values; `None` if
/// there are none.
fn find_in_containers(
    pod: &Value,
    find: impl Fn(&Value) -> Vec<String>,
) -> Option<(Vec<String>, Vec<String>)> {
    let mut names = Vec::new();
    let mut found = BTreeSet::new();
    for container in containers(spec(pod)) {
        let wrong = find(container);
        if !wrong.is_empty() {
            names.push(text(container, "/name").to_owned());
            found.extend(wrong);
        }
    }
    (!names.is_empty()).then(|| (names, found.into_iter().collect()))
}

/// Runs `find` on the pod spec and every container. Returns the offenders and the forbidden values.
fn find_in_pod(pod: &Value, find: impl Fn(&Value) -> Vec<String>) -> (Vec<String>, Vec<String>) {
    let mut found: BTreeSet<String> = find(spec(pod)).into_iter().collect();
    let mut offenders: Vec<String> = (!found.is_empty()).then(|| "pod".to_owned()).into_iter().collect();
    if let Some((names, more)) = find_in_containers(pod, find) {
        offenders.push(noun_list("container", &names));
        found.extend(more);
    }
    (offenders, found.into_iter().collect())
}

/// Joins the offenders with "and"; `None` if there are none.
fn join_offenders(offenders: &[String]) -> Option<String> {
    (!offenders.is_empty()).then(|| offenders.join(" and "))
}

/// Turns a boolean violation into a finding without a value.
fn flagged(is_violation: bool) -> Vec<String> {
    if is_violation { vec![String::new()] } else { Vec::new() }
}

/// The profile's type, unless it is `RuntimeDefault` or `Localhost`.
fn forbidden_profile(owner: &Value, name: &str) -> Vec<String> {
    let profile = setting(owner, name).map(|profile| text(profile, "/type"));
    profile
        .filter(|ty| !matches!(*ty, "RuntimeDefault" | "Localhost"))
        .map(str::to_owned)
        .into_iter()
        .collect()
}

fn app_armor(pod: &Value, _: LevelVersion) -> Option<String> {
    let (mut offenders, mut types) = find_in_pod(pod, |owner| forbidden_profile(owner, "appArmorProfile"));
    let annotations = pod.pointer("/metadata/annotations").and_then(Value::as_object).into_iter().flatten();
    let is_fine =
        |profile: &str| matches!(profile, "" | "runtime/default") || profile.starts_with("localhost/");
    let mut old: Vec<String> = annotations
        .filter(|(key, value)| key.starts_with(APP_ARMOR) && !is_fine(value.as_str().unwrap_or_default()))
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    if !old.is_empty() {
        old.sort();
        offenders.push(if old.len() == 1 { "annotation" } else { "annotations" }.to_owned());
        types.append(&mut old);
    }
    let noun = if types.len() == 1 { "profile" } else { "profiles" };
    let offenders = join_offenders(&offenders)?;
    let types = quoted(&types);
    Some(format!("forbidden AppArmor {noun} ({offenders} must not set AppArmor profile type to {types})"))
}

/// The capabilities that a container adds beyond `allowed`.
fn forbidden_capabilities(container: &Value, allowed: &[&str]) -> Vec<String> {
    let all = list(container, "/securityContext/capabilities/add").iter().filter_map(Value::as_str);
    all.filter(|name| !allowed.contains(name)).map(str::to_owned).collect()
}

fn added_capabilities(pod: &Value, standard: LevelVersion) -> Option<String> {
    if standard.level > Level::Baseline && standard.is_at_least(22) {
        return None;
    }
    let (names, extra) = find_in_containers(pod, |one| forbidden_capabilities(one, &CAPABILITIES))?;
    let offenders = noun_list("container", &names);
    let extra = quoted(&extra);
    let detail = format!("{offenders} must not include {extra} in securityContext.capabilities.add");
    Some(format!("non-default capabilities ({detail})"))
}

fn host_namespaces(pod: &Value, _: LevelVersion) -> Option<String> {
    let shared = ["hostNetwork", "hostPID", "hostIPC"].into_iter();
    let shared = shared.filter(|name| spec(pod).get(name) == Some(&Value::Bool(true)));
    let shared: Vec<String> = shared.map(|name| format!("{name}=true")).collect();
    (!shared.is_empty()).then(|| format!("host namespaces ({})", shared.join(", ")))
}

fn host_paths(pod: &Value, standard: LevelVersion) -> Option<String> {
    let volumes = list(pod, "/spec/volumes").iter().filter(|volume| volume.get("hostPath").is_some());
    let names: Vec<String> = volumes.map(|volume| text(volume, "/name").to_owned()).collect();
    let is_reported = standard.level == Level::Baseline && !names.is_empty();
    is_reported.then(|| format!("hostPath volumes ({})", noun_list("volume", &names)))
}

/// `container "a" uses thing` or `containers "a", "b" use things`, by how many there are of each.
fn uses(names: &[String], thing: &str, things: usize) -> String {
    let verb = if names.len() == 1 { "uses" } else { "use" };
    format!("{} {verb} {thing}{}", noun_list("container", names), if things == 1 { "" } else { "s" })
}

fn host_ports(pod: &Value, _: LevelVersion) -> Option<String> {
    let (names, ports) = find_in_containers(pod, |one| {
        let ports = list(one, "/ports").iter().filter_map(|port| port.get("hostPort")?.as_u64());
        ports.filter(|port| *port != 0).map(|port| port.to_string()).collect()
    })?;
    Some(format!("hostPort ({} {})", uses(&names, "hostPort", ports.len()), ports.join(", ")))
}

fn probed_hosts(pod: &Value, standard: LevelVersion) -> Option<String> {
    if !standard.is_at_least(34) {
        return None;
    }
    let (names, hosts) = find_in_containers(pod, |one| {
        let ways = PROBES
            .iter()
            .flat_map(|probe| ["httpGet", "tcpSocket"].map(|way| format!("/{probe}/{way}/host")));
        ways.map(|way| text(one, &way).to_owned()).filter(|host| !host.is_empty()).collect()
    })?;
    let what = "probe or lifecycle host";
    Some(format!("{what} ({} {})", uses(&names, what, hosts.len()), quoted(&hosts)))
}

fn privileged(pod: &Value, _: LevelVersion) -> Option<String> {
    let (names, _) =
        find_in_containers(pod, |one| flagged(setting(one, "privileged") == Some(&Value::Bool(true))))?;
    Some(format!(
        "privileged ({} must not set securityContext.privileged=true)",
        noun_list("container", &names)
    ))
}

fn proc_mount(pod: &Value, standard: LevelVersion) -> Option<String> {
    let is_superseded = standard.level > Level::Baseline && standard.is_at_least(35);
    if is_superseded || has_user_namespace(pod, standard) { None } else { unmasked(pod) }
}

fn restricted_proc_mount(pod: &Value, standard: LevelVersion) -> Option<String> {
    if standard.is_at_least(35) { unmasked(pod) } else { None }
}

fn unmasked(pod: &Value) -> Option<String> {
    let (names, masks) = find_in_containers(pod, |one| {
        let mask = setting(one, "procMount").and_then(Value::as_str).filter(|mask| *mask != "Default");
        mask.map(str::to_owned).into_iter().collect()
    })?;
    let offenders = noun_list("container", &names);
    let masks = quoted(&masks);
    Some(format!("procMount ({offenders} must not set securityContext.procMount to {masks})"))
}

fn selinux(pod: &Value, _: LevelVersion) -> Option<String> {
    let option = |owner: &Value, name: &str| {
        setting(owner, &format!("seLinuxOptions/{name}"))
            .and_then(Value::as_str)
            .unwrap_or_default()
            .to_owned()
    };
    // Users and roles are reported without their values.
    let (offenders, found) = find_in_pod(pod, |owner| {
        let ty = Some(option(owner, "type")).filter(|ty| !SELINUX_TYPES.contains(&ty.as_str()));
        let named = ["user", "role"].into_iter().filter(|name| !option(owner, name).is_empty());
        ty.map(|ty| format!("type {ty}")).into_iter().chain(named.map(str::to_owned)).collect()
    });
    let types: Vec<String> =
        found.iter().filter_map(|one| one.strip_prefix("type ")).map(str::to_owned).collect();
    let mut detail: Vec<String> = Vec::new();
    if !types.is_empty() {
        detail.push(noun_list("type", &types));
    }
    let named = ["user", "role"].into_iter().filter(|name| found.iter().any(|one| one == name));
    detail.extend(named.map(|name| format!("{name} may not be set")));
    let offenders = join_offenders(&offenders)?;
    let detail = detail.join("; ");
    Some(format!("seLinuxOptions ({offenders} set forbidden securityContext.seLinuxOptions: {detail})"))
}

fn seccomp(pod: &Value, standard: LevelVersion) -> Option<String> {
    if standard.level > Level::Baseline && standard.is_at_least(19) { None } else { unconfined(pod) }
}

fn unconfined(pod: &Value) -> Option<String> {
    let (offenders, types) = find_in_pod(pod, |owner| forbidden_profile(owner, "seccompProfile"));
    let offenders = join_offenders(&offenders)?;
    let types = quoted(&types);
    Some(format!("seccompProfile ({offenders} must not set securityContext.seccompProfile.type to {types})"))
}

fn sysctls(pod: &Value, standard: LevelVersion) -> Option<String> {
    let is_safe = |name: &str| {
        SAFE_SYSCTLS.iter().any(|(allowed, since)| *allowed == name && standard.is_at_least(*since))
    };
    let names = list(pod, "/spec/securityContext/sysctls").iter().map(|one| text(one, "/name"));
    let names: Vec<&str> = names.filter(|name| !is_safe(name)).collect();
    (!names.is_empty()).then(|| format!("forbidden sysctls ({})", names.join(", ")))
}

fn host_process(pod: &Value, _: LevelVersion) -> Option<String> {
    let (offenders, _) = find_in_pod(pod, |owner| {
        flagged(setting(owner, "windowsOptions/hostProcess") == Some(&Value::Bool(true)))
    });
    let offenders = join_offenders(&offenders)?;
    Some(format!("hostProcess ({offenders} must not set securityContext.windowsOptions.hostProcess=true)"))
}

fn escalation(pod: &Value, standard: LevelVersion) -> Option<String> {
    if is_windows(pod, standard) {
        return None;
    }
    let lacks = |one: &Value| setting(one, "allowPrivilegeEscalation") != Some(&Value::Bool(false));
    let (names, _) = find_in_containers(pod, |one| flagged(lacks(one)))?;
    let detail = "must set securityContext.allowPrivilegeEscalation=false";
    Some(format!("allowPrivilegeEscalation != false ({} {detail})", noun_list("container", &names)))
}

fn restricted_capabilities(pod: &Value, standard: LevelVersion) -> Option<String> {
    if is_windows(pod, standard) || !standard.is_at_least(22) {
        return None;
    }
    let keeps =
        |one: &Value| !list(one, "/securityContext/capabilities/drop").iter().any(|name| name == "ALL");
    let keeps = find_in_containers(pod, |one| flagged(keeps(one))).map(|(names, _)| {
        format!("{} must set securityContext.capabilities.drop=[\"ALL\"]", noun_list("container", &names))
    });
    let adds = find_in_containers(pod, |one| forbidden_capabilities(one, &["NET_BIND_SERVICE"])).map(
        |(names, extra)| {
            let offenders = noun_list("container", &names);
            let extra = quoted(&extra);
            format!("{offenders} must not include {extra} in securityContext.capabilities.add")
        },
    );
    let detail: Vec<String> = keeps.into_iter().chain(adds).collect();
    (!detail.is_empty()).then(|| format!("unrestricted capabilities ({})", detail.join("; ")))
}

fn volume_types(pod: &Value, _: LevelVersion) -> Option<String> {
    let mut names = Vec::new();
    let mut types = BTreeSet::new();
    for volume in list(pod, "/spec/volumes") {
        let mut sources = volume.as_object().into_iter().flatten().map(|(name, _)| name);
        if let Some(source) =
            sources.find(|name| *name != "name").filter(|name| !VOLUMES.contains(&name.as_str()))
        {
            names.push(text(volume, "/name").to_owned());
            types.insert(source.clone());
        }
    }
    if names.is_empty() {
        return None;
    }
    let verb = if names.len() == 1 { "uses" } else { "use" };
    let types: Vec<String> = types.into_iter().collect();
    let offenders = noun_list("volume", &names);
    let types = noun_list("restricted volume type", &types);
    Some(format!("restricted volume types ({offenders} {verb} {types})"))
}

fn run_as_non_root(pod: &Value, standard: LevelVersion) -> Option<String> {
    if has_user_namespace(pod, standard) {
        return None;
    }
    let non_root = |owner: &Value| setting(owner, "runAsNonRoot").and_then(Value::as_bool);
    let (offenders, _) = find_in_pod(pod, |owner| flagged(non_root(owner) == Some(false)));
    if let Some(offenders) = join_offenders(&offenders) {
        return Some(format!(
            "runAsNonRoot != true ({offenders} must not set securityContext.runAsNonRoot=false)"
        ));
    }
    if non_root(spec(pod)).is_some() {
        return None;
    }
    let (names, _) = find_in_containers(pod, |one| flagged(non_root(one).is_none()))?;
    let offenders = noun_list("container", &names);
    Some(format!("runAsNonRoot != true (pod or {offenders} must set securityContext.runAsNonRoot=true)"))
}

fn run_as_user(pod: &Value, standard: LevelVersion) -> Option<String> {
    if !standard.is_at_least(23) || has_user_namespace(pod, standard) {
        return None;
    }
    let (offenders, _) =
        find_in_pod(pod, |owner| flagged(setting(owner, "runAsUser").is_some_and(|user| user == 0)));
    join_offenders(&offenders).map(|offenders| format!("runAsUser=0 ({offenders} must not set runAsUser=0)"))
}

fn restricted_seccomp(pod: &Value, standard: LevelVersion) -> Option<String> {
    if is_windows(pod, standard) || !standard.is_at_least(19) {
        return None;
    }
    if let Some(violation) = unconfined(pod) {
        return Some(violation);
    }
    if setting(spec(pod), "seccompProfile").is_some() {
        return None;
    }
    let (names, _) = find_in_containers(pod, |one| flagged(setting(one, "seccompProfile").is_none()))?;
    let detail = "must set securityContext.seccompProfile.type to \"RuntimeDefault\" or \"Localhost\"";
    Some(format!("seccompProfile (pod or {} {detail})", noun_list("container", &names)))
}
