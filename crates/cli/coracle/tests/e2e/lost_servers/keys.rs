//! Rotation of the Secret encryption key on several servers.

use anyhow::{Result, ensure};
use coracle_key_rotation::encryption::PATH;
use coracle_testkit::eventually;
use serde_json::{Value, json};

use super::trio::Trio;

const SECRETS: &str = "/api/v1/namespaces/default/secrets";

/// The keys in the `pki/encryption.yaml` of server `n`.
fn keys(trio: &Trio, n: usize) -> Result<Vec<Value>> {
    let config: Value = serde_json::from_slice(&std::fs::read(trio.data(n).join("pki/encryption.yaml"))?)?;
    Ok(config["resources"][0]["providers"][0]["aesgcm"]["keys"].as_array().cloned().unwrap_or_default())
}

/// Creates a Secret through each server, and checks that every server reads all Secrets at the first attempt.
async fn assert_secrets_work(trio: &Trio, servers: &[usize], count: &mut usize) -> Result<()> {
    for n in servers {
        *count += 1;
        let secret = json!({"metadata": {"name": format!("s{count}")}, "stringData": {"a": "b"}});
        trio.until(*n, ("POST", SECRETS, &secret), &[201, 409]).await?;
    }
    for n in servers {
        // An unreadable Secret is a 500; an election is not.
        let list = trio.until(*n, ("GET", SECRETS, &Value::Null), &[200, 500]).await?;
        ensure!(list.matches(r#""a":"Yg==""#).count() == *count, "m{n}: {list}");
    }
    Ok(())
}

#[tokio::test]
async fn keys_are_rotated_while_servers_leave_and_join() -> Result<()> {
    let mut trio = Trio::new()?;
    let mut count = 0;
    assert_secrets_work(&trio, &[1, 2, 3], &mut count).await?;
    let original = keys(&trio, 1)?;

    // A rotation is interrupted after each of its first two steps.
    let start = json!({"start": true});
    let resume = json!({"start": false});
    trio.until(1, ("POST", PATH, &start), &[200]).await?;
    assert_secrets_work(&trio, &[1, 2, 3], &mut count).await?;
    trio.join(4, 2)?;
    trio.kill(3);
    trio.until(2, ("POST", PATH, &resume), &[200]).await?;
    assert_secrets_work(&trio, &[1, 2, 4], &mut count).await?;
    let resumed = trio.run(4, &["admin", "encryption", "rotate-keys"]);
    assert!(!resumed.contains("distributed") && resumed.contains("server m3 is offline"), "{resumed}");

    // The server that is down misses a whole rotation as well.
    assert!(trio.run(1, &["admin", "encryption", "rotate-keys"]).contains("distributed"));
    let rotated = keys(&trio, 1)?;
    assert!(
        rotated.len() == 1 && rotated[0]["name"] == "key3" && rotated[0]["secret"] != original[0]["secret"]
    );
    trio.start(3, &[])?;
    assert_secrets_work(&trio, &[1, 2, 3, 4], &mut count).await?;
    eventually("every server to save the new key", || async {
        (2..=4).try_for_each(|n| {
            ensure!(keys(&trio, n)? == rotated, "m{n}");
            Ok(())
        })
    })
    .await
}
