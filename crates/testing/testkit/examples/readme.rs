//! The example in the README, so that it is compiled. A unit test compares the two.
#![allow(dead_code, reason = "the example is not run")]

use coracle_testkit::{Cluster, eventually, pod_is_ready};
use k8s_openapi::api::core::v1::Pod;

async fn my_test() -> anyhow::Result<()> {
    let cluster = Cluster::start().agents(2).manifest("tests/app.yaml").await?;
    let pods = kube::Api::<Pod>::default_namespaced(cluster.client());
    eventually("the pod", || async {
        anyhow::ensure!(pod_is_ready(&pods.get("app").await?));
        Ok(())
    })
    .await
}

fn main() {}
