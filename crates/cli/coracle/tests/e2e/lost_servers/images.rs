//! Images outlive the server that received them.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use coracle_testkit::eventually;
use serde_json::Value;

use super::trio::Trio;
use crate::harness::failure;

/// The names of the blobs on the disk of server `n`.
fn blobs(trio: &Trio, n: usize) -> BTreeSet<String> {
    let entries = std::fs::read_dir(trio.data(n).join("registry/blobs/sha256")).into_iter().flatten();
    entries.map(|entry| entry.unwrap().file_name().to_string_lossy().into_owned()).collect()
}

#[tokio::test]
async fn a_push_reaches_a_majority_and_new_servers_catch_up() -> Result<()> {
    let mut trio = Trio::new()?;
    let module = trio.data(0);
    std::fs::write(&module, b"\0asm\x01\0\0\0")?;
    let push = ["image", "push", module.to_str().unwrap(), "team/app:v1"];

    // With one server down and another unable to store blobs, only one copy is possible.
    trio.kill(2);
    trio.write(3, "elected", "").await?;
    std::fs::write(trio.data(1).join("registry"), "not a directory")?;
    let refused = failure(&trio.data(3), &push);
    assert!(refused.contains("on 2 servers"), "{refused}");
    std::fs::remove_file(trio.data(1).join("registry"))?;

    trio.run(3, &push);
    trio.kill(3);
    let pushed = blobs(&trio, 3);
    assert!(pushed.len() >= 2 && blobs(&trio, 1) == pushed);

    trio.start(2, &[])?;
    trio.join(4, 1)?;
    eventually("the other servers to catch up", || async {
        ensure!(blobs(&trio, 2) == pushed && blobs(&trio, 4) == pushed);
        Ok(())
    })
    .await?;
    for blob in &pushed {
        trio.until(4, ("GET", &format!("/v2/team/app/blobs/sha256:{blob}"), &Value::Null), &[200]).await?;
    }
    Ok(())
}
