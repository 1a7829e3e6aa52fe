//! Tests that devices keep a working version through bad configuration, and through a restore of the cluster.

use anyhow::ensure;
use serde_json::{Value, json};

use super::site::{Device, Site, daemon_set};
use super::{containing, may_run, until};
use crate::appliance::files_below;

const HELD: &str = "coracle.dev/PodsHeld";

/// A ConfigMap and a Secret that both have the key `VERSION`.
fn configuration(version: &str) -> [Value; 2] {
    [("ConfigMap", "data"), ("Secret", "stringData")].map(|(kind, field)| {
        json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": "web"}, field: {"VERSION": version}})
    })
}

/// Has the ConfigMap as variables and the Secret as a volume.
fn configured_daemon_set(version: &str) -> Value {
    let mut set = daemon_set(version, "1");
    set["metadata"]["annotations"] = json!({"coracle.dev/update-deadline-seconds": "3"});
    let pod = &mut set["spec"]["template"]["spec"];
    pod["volumes"] = json!([{"name": "secret", "secret": {"secretName": "web"}}]);
    pod["containers"][0]["volumeMounts"] = json!([{"name": "secret", "mountPath": "/secret"}]);
    pod["containers"][0]["envFrom"] = json!([{"configMapRef": {"name": "web"}}]);
    set
}

/// Checks the environment and the volume with which the device's pod has last started.
fn assert_configured(site: &Site, device: &Device, version: &str) {
    let selector = format!("spec.nodeName={},status.phase=Running", device.name);
    let uid = until("one running pod", || {
        let uid = site
            .kubectl
            .run(&format!("get pods --field-selector {selector} -o jsonpath={{.items[*].metadata.uid}}"))?;
        ensure!(uid.split_whitespace().count() == 1, "{uid}");
        Ok(uid)
    });
    let pod_dir = device.disk.data.join(&device.name).join("kubelet/pods").join(uid);
    let read = |file: &str| std::fs::read_to_string(pod_dir.join(file)).unwrap();
    assert_eq!(read("kubernetes.io~secret~secret/VERSION"), version, "{:?}", files_below(&pod_dir));
    containing(read("environment-c.json"), &json!(["VERSION", version]).to_string()).unwrap();
}

#[test]
fn previous_version_keeps_its_configuration() {
    if !may_run("kept_versions::previous_version_keeps_its_configuration") {
        return;
    }
    let site = Site::start();
    let mut devices = [site.join(1), site.join(2)];
    site.push("1", 0);
    site.kubectl.apply(&configuration("first"));
    site.kubectl.apply(&[configured_daemon_set("first")]);
    devices.iter().for_each(|device| device.wait_for_version("first"));

    site.kubectl.apply(&configuration("broken"));
    let mut broken = configured_daemon_set("broken");
    broken["spec"]["template"]["spec"]["containers"][0]["readinessProbe"]["httpGet"]["port"] = json!(1);
    site.kubectl.apply(&[broken]);
    site.kubectl.prints("get pods", "UpdateFailed");
    until("the status on the device", || containing(devices[0].local(&["pods"])?, " UpdateFailed "));
    // A deletion does not wait to settle, so only the pod's version protects it.
    site.kubectl.run("delete configmap/web secret/web").unwrap();

    // The first device has rolled back, and the second was never updated.
    for device in &mut devices {
        device.reboot();
        device.wait_for_version("first");
        assert_configured(&site, device, "first");
    }

    site.kubectl.apply(&configuration("fixed"));
    let mut fixed = configured_daemon_set("fixed");
    fixed["metadata"]["annotations"]["coracle.dev/update-deadline-seconds"] = json!("60");
    site.kubectl.apply(&[fixed]);
    site.coracle(&["admin", "rollout", "status", "daemonset/web", "--wait", "--timeout=2m"]);
    for device in &devices {
        device.wait_for_version("fixed");
        assert_configured(&site, device, "fixed");
    }
}

// Threat model: Readmitted devices
#[test]
fn devices_keep_newer_applications_after_a_restore() {
    if !may_run("kept_versions::devices_keep_newer_applications_after_a_restore") {
        return;
    }
    let mut site = Site::start();
    let mut early = site.join(1);
    site.push("1", 0);
    site.kubectl.apply(&[daemon_set("older", "1")]);
    early.wait_for_version("older");
    let archive = site.cluster.path("backup.tar").display().to_string();
    site.coracle(&["backup", "create", "--output", &archive]);

    site.kubectl.apply(&[daemon_set("newer", "1")]);
    early.wait_for_version("newer");
    site.coracle(&["admin", "rollout", "status", "daemonset/web", "--wait", "--timeout=2m"]);
    let late = site.join(2);
    late.wait_for_version("newer");
    site.server.take().unwrap().stop();
    site.coracle(&["backup", "restore", &archive, "--force"]);
    site.start_server();

    // The device that joined after the backup is not admitted without an approval.
    let request = until("a request for readmission", || {
        let names = site.kubectl.run("get csr -o name")?;
        names
            .lines()
            .find(|name| name.contains("/readmit-device-2-"))
            .map(str::to_owned)
            .ok_or(anyhow::anyhow!(names))
    });
    containing(site.kubectl.run(&format!("get {request}")).unwrap(), "Pending").unwrap();
    assert!(site.kubectl.run("get node device-2").is_err());
    site.kubectl.run(&format!("certificate approve {request}")).unwrap();
    site.wait_for_uplink(&late);
    site.kubectl.prints("get nodes -l coracle.dev/device=true", "device-2");
    site.kubectl.prints("get node device-2 -o yaml", r#"coracle.dev/namespaces: """#);
    site.kubectl.run("annotate node device-2 --overwrite coracle.dev/namespaces=default").unwrap();

    site.wait_for_condition(&early, HELD, "NewerThanBackup");
    containing(early.get().unwrap(), "newer").unwrap();
    early.reboot();
    early.wait_for_version("newer");

    for device in [&early, &late] {
        let condition = site.wait_for_condition(device, HELD, "NewerThanBackup");
        containing(device.get().unwrap(), "newer").unwrap();
        let command = condition["message"].as_str().unwrap().split('`').nth(1).unwrap();
        site.kubectl.run(command.strip_prefix("kubectl ").unwrap()).unwrap();
        device.wait_for_version("older");
        site.wait_for_condition(device, HELD, "");
    }
}
