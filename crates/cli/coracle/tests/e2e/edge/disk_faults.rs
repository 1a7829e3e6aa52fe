//! Tests of devices whose disk is full or read-only.

use anyhow::ensure;
use coracle_util::memory_dir;
use serde_json::json;

use super::site::{Site, daemon_set};
use super::{containing, may_run, until};
use crate::appliance::files_below;
use crate::harness::DiskFault;

const UNWRITABLE: &str = "coracle.dev/DiskUnwritable";

#[test]
fn device_runs_its_pods_on_a_full_disk() {
    if may_run("disk_faults::device_runs_its_pods_on_a_full_disk") {
        survive(DiskFault::Full, "DiskFull");
    }
}

#[test]
fn device_runs_its_pods_on_a_read_only_disk() {
    if may_run("disk_faults::device_runs_its_pods_on_a_read_only_disk") {
        survive(DiskFault::ReadOnly, "DiskReadOnly");
    }
}

fn survive(fault: DiskFault, reason: &str) {
    let mut site = Site::start();
    let mut device = site.join(1);
    site.push("1", 0);
    let mut set = daemon_set("first", "1");
    let pod = &mut set["spec"]["template"]["spec"];
    pod["volumes"] = json!([
        {"name": "secret", "secret": {"secretName": "web", "defaultMode": 0o400}},
        {"name": "scratch", "emptyDir": {}},
        {"name": "data", "persistentVolumeClaim": {"claimName": "web"}},
    ]);
    pod["containers"][0]["volumeMounts"] = json!([
        {"name": "secret", "mountPath": "/key", "subPath": "key"},
        {"name": "scratch", "mountPath": "/scratch"},
        {"name": "data", "mountPath": "/data"},
    ]);
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "web"}, "stringData": {"key": "k"}});
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "web"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}});
    site.kubectl.apply(&[secret, claim, set]);
    device.wait_for_version("first");
    let pod = site.kubectl.run("get pods -o jsonpath={.items[0].metadata.name}").unwrap();

    // A running pod is left alone.
    device.disk.set_fault(Some(fault));
    site.wait_for_condition(&device, UNWRITABLE, reason);
    let node_dir = device.disk.data.join(&device.name);
    assert_eq!(memory_dir::find(&node_dir), None);

    // A new pod has no place on the disk, and its image cannot be pulled again.
    let container = json!({"name": "c", "image": "coracle.local/default/web:1", "imagePullPolicy": "Always"});
    let spec = json!({"containers": [container], "tolerations": [{"key": "coracle.dev/device", "operator": "Exists"}],
        "nodeName": device.name, "terminationGracePeriodSeconds": 1});
    site.kubectl
        .apply(&[json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "extra"}, "spec": spec})]);
    until("a new pod", || site.kubectl.run("wait --for=condition=Ready pod/extra --timeout=10s"));
    assert!(memory_dir::find(&node_dir).is_some());

    // The next pod mounts the claim again.
    site.kubectl.run(&format!("delete pod extra {pod}")).unwrap();
    until("the next pod", || site.kubectl.run("wait --for=condition=Ready pod -l app=web --timeout=10s"));

    // The disk gets the new pod's checkpoint once it has recovered.
    device.disk.set_fault(None);
    site.wait_for_condition(&device, UNWRITABLE, "");
    let uid = site.kubectl.run("get pods -o jsonpath={.items[0].metadata.uid}").unwrap();
    until("the files to return to the disk", || {
        ensure!(memory_dir::find(&node_dir).is_none());
        ensure!(files_below(&node_dir.join("kubelet/pods")).iter().all(|file| file.starts_with(&uid)));
        ensure!(node_dir.join("kubelet/pods").join(&uid).join("pod.json").exists());
        device.get()
    });

    // An offline boot needs the second copies of these files, and cannot repair them.
    site.server = None;
    for file in [node_dir.join("pki/client.key"), device.disk.data.join("images/index.json")] {
        std::fs::write(file, "").unwrap();
    }
    device.disk.set_fault(Some(fault));
    device.reboot();
    device.wait_for_version("first");
    let pod = until("the pod", || device.local(&["pods"]));
    let pod = pod.split_whitespace().find(|word| word.starts_with("web-")).unwrap();
    device.local(&["restart", pod]).unwrap();

    site.start_server();
    site.wait_for_uplink(&device);
    site.wait_for_condition(&device, UNWRITABLE, reason);
    device.wait_for_version("first");
}

#[test]
fn update_that_does_not_fit_waits_for_space() {
    if !may_run("disk_faults::update_that_does_not_fit_waits_for_space") {
        return;
    }
    let site = Site::start();
    let devices = [site.join(1), site.join(2)];
    site.push("1", 0);
    site.push("2", 8 << 20);
    site.kubectl.apply(&[daemon_set("first", "1")]);
    devices.iter().for_each(|device| device.wait_for_version("first"));

    // The disk's reserve is 24 MiB, so this leaves about 4 MiB.
    let [small, large] = &devices;
    let other_data = small.disk.data.with_file_name("other-data");
    let free = rustix::fs::statvfs(&small.disk.data).unwrap();
    std::fs::write(&other_data, vec![0; (free.f_bavail * free.f_frsize) as usize - (28 << 20)]).unwrap();
    let images = small.disk.data.join("images");
    let before = files_below(&images);

    site.kubectl.apply(&[daemon_set("second", "2")]);
    let status = site.coracle(&["admin", "rollout", "status", "daemonset/web", "--wait", "--timeout=2m"]);
    containing(status, "1 updated, 0 pending, 0 offline, 0 failed, 1 deferred").unwrap();
    large.wait_for_version("second");
    containing(small.get().unwrap(), "first").unwrap();
    assert_eq!(files_below(&images), before);

    std::fs::remove_file(other_data).unwrap();
    small.wait_for_version("second");
}
