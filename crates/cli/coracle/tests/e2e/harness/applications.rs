//! Deploys and calls applications on a [`Cluster`].

use super::Cluster;

impl Cluster {
    /// Runs a `coracle deploy` command, and returns the application's HTTP URL.
    pub(crate) fn deploy(&self, command: &str) -> String {
        let printed = self.sh(command);
        printed.split(' ').find(|word| word.starts_with("http://")).unwrap().trim_end_matches('/').to_owned()
    }

    /// Waits until only pods of the current template remain.
    pub(crate) fn wait_for_rollout(&self, name: &str) {
        self.sh(&format!(
            "kubectl rollout status deployment {name} --timeout 120s
             while kubectl get pods | grep -q Terminating; do sleep 0.3; done"
        ));
    }

    pub(crate) fn get(&self, url: &str) -> String {
        self.sh(&format!("curl -sg --path-as-is -m 120 '{url}'"))
    }
}
