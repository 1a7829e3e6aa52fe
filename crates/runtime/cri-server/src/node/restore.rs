//! Restores state after a runtime restart. Sandboxes keep their addresses; containers that were running are
//! marked exited, since their guests died with the process.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use coracle_wasi::account::PodAccount;
use coracle_wasi::exit::Exit;
use ipnet::IpNet;

use super::containers::log_path;
use super::launch::is_runner;
use super::{Container, NodeRuntime, Sandbox, now_ns, sandbox_name};
use crate::record::{ContainerRecord, SandboxRecord};

impl NodeRuntime {
    pub(super) fn restore(&self) {
        if let Some(cidr) = self.records.pod_cidr().and_then(|text| text.parse::<IpNet>().ok()) {
            self.fabric.set_pod_cidr(cidr);
            self.has_pod_cidr.store(true, Ordering::Release);
        }
        let sandboxes: BTreeMap<_, _> = self
            .records
            .take_sandboxes()
            .into_iter()
            .map(|record| (record.id.clone(), Arc::new(self.restore_sandbox(record))))
            .collect();
        let containers: BTreeMap<_, _> = self
            .records
            .take_containers()
            .into_iter()
            .filter_map(|record| {
                let Some(sandbox) = sandboxes.get(&record.sandbox_id) else {
                    let mounts = record.config.map_or(0, |config| config.mounts.len());
                    self.records.remove_container(&record.id, mounts);
                    return None;
                };
                let container = Arc::new(self.restore_container(sandbox, record));
                sandbox.containers.lock().push(Arc::clone(&container));
                Some((container.id.clone(), container))
            })
            .collect();
        self.records.retain_files(|id| containers.get(id).is_some_and(|container| !container.has_ended()));
        let mut names = self.names.lock();
        for sandbox in sandboxes.values() {
            sandbox.containers.lock().sort_by_key(|member| member.created_at);
            let metadata = sandbox.config.metadata.clone().unwrap_or_default();
            names.insert(sandbox_name(&metadata), sandbox.id.clone());
        }
        drop(names);
        *self.sandboxes.write() = sandboxes;
        *self.containers.write() = containers;
    }

    fn restore_sandbox(&self, record: SandboxRecord) -> Sandbox {
        let config = record.config.clone().unwrap_or_default();
        let net = record.ready.then(|| self.attach_network(&record.id, &config, record.ip.parse().ok()));
        let net = net.and_then(|attached| {
            attached
                .inspect_err(|error| tracing::warn!(sandbox = %record.id, %error, "failed to restore sandbox IP address"))
                .ok()
        });
        // The limits were validated when the sandbox was created.
        let account = PodAccount::new(&config, self.backend.account());
        Sandbox::from_record(
            record,
            net,
            account.unwrap_or_else(|_| PodAccount::unlimited("", self.backend.account())),
        )
    }

    fn restore_container(&self, sandbox: &Sandbox, mut record: ContainerRecord) -> Container {
        // A power cut can lose the record of a start. A runner with the same ID would claim that its runs never arrived.
        if record.started_at == 0 && record.config.as_ref().is_some_and(is_runner) {
            record.started_at = record.created_at;
        }
        if record.started_at != 0 && record.finished_at == 0 {
            let exit = Exit::lost();
            record.finished_at = now_ns();
            record.exit_code = exit.code;
            record.reason = exit.reason;
            record.message = exit.message;
            if let Err(error) = self.records.put_container(&record) {
                tracing::warn!(container = %record.id, %error, "failed to record container exit");
            }
        }
        let path = log_path(&sandbox.config, record.config.as_ref());
        Container::from_record(record, path, Arc::clone(&sandbox.account))
    }
}
