//! Stores that are wiped or corrupt.

use std::fs::File;
use std::os::unix::fs::FileExt as _;

use anyhow::{Result, ensure};
use coracle_store::{External, ExternalConfig, KeyRange, Kv as _, Op, PutRequest, RangeRequest, TxnRequest};
use coracle_testkit::eventually;

use super::quorum::wait_until_recorded;
use super::trio::Trio;

/// Flips one bit in every copy of `text` in the state file of server `n`.
fn corrupt(trio: &Trio, n: usize, text: &str) -> Result<()> {
    let path = trio.data(n).join("store/state.redb");
    let bytes = std::fs::read(&path)?;
    let file = File::options().write(true).open(&path)?;
    let found: Vec<_> =
        (0..).zip(bytes.windows(text.len())).filter(|(_, window)| *window == text.as_bytes()).collect();
    ensure!(!found.is_empty(), "{text} is not in the state file");
    found.into_iter().try_for_each(|(at, window)| Ok(file.write_all_at(&[window[0] ^ 8], at)?))
}

#[tokio::test]
async fn the_first_server_rejoins_after_its_store_is_wiped() -> Result<()> {
    let mut trio = Trio::new()?;
    trio.write(1, "precious", "kept").await?;
    for with_join in [true, false] {
        wait_until_recorded(&trio, 1, 2).await?;
        let old_id = trio.member(2, 1)?.remove(0);
        trio.kill(1);
        std::fs::remove_dir_all(trio.data(1).join("store"))?;
        if with_join {
            std::fs::remove_file(trio.data(1).join("kubeconfig"))?;
            trio.join(1, 2)?
        } else {
            trio.start(1, &[])?
        }
        assert_eq!(trio.read(1, "precious").await?, "kept");
        assert!(!trio.log(1).contains("is corrupt"), "{}", trio.log(1));
        assert_ne!(trio.member(2, 1)?[0], old_id, "a member without its votes needs a new ID");
        assert_eq!(trio.members(2).len(), 3);
    }
    Ok(())
}

// Threat model: Corrupt data
#[tokio::test]
async fn a_corrupt_value_is_repaired_from_the_other_servers() -> Result<()> {
    let mut trio = Trio::new()?;
    trio.write(1, "pay", "account-1000").await?;
    trio.read(3, "pay").await?;
    trio.stop(3);
    corrupt(&trio, 3, "account-1000")?;
    let etcd_listen = format!("{}:2379", trio.ip(3));
    trio.start(3, &["--etcd-listen", &etcd_listen])?;
    trio.process(3).wait_for_output("state.redb is corrupt")?;
    assert_eq!(trio.read(3, "pay").await?, "account-1000");

    // The same while the server is running, with a value that it has no reason to cache.
    let connect = || External::connect(ExternalConfig::new(vec![format!("http://{etcd_listen}")]));
    let value = format!("{0}account-2000{0}", " ".repeat(50_000));
    let put = Op::Put(PutRequest::new("/uncached", value.clone()));
    connect().await?.txn(TxnRequest { success: vec![put], ..TxnRequest::default() }).await?;
    trio.stop(3);
    trio.start(3, &["--etcd-listen", &etcd_listen])?;
    corrupt(&trio, 3, "account-2000")?;
    let read =
        || async { Ok(connect().await?.range(RangeRequest::new(KeyRange::Key("/uncached".into()))).await?) };
    assert!(eventually("the value to be readable", read).await?.kvs[0].value == value);
    Ok(())
}

#[tokio::test]
async fn a_single_server_names_the_corrupt_file_and_the_remedy() -> Result<()> {
    let mut trio = Trio::empty();
    trio.start(1, &[])?;
    trio.write(1, "pay", "account-1000").await?;
    trio.stop(1);
    corrupt(&trio, 1, "account-1000")?;
    trio.launch(1, &[]);
    trio.failed(1, "coracle backup restore")?;
    assert!(trio.log(1).contains("store/state.redb is corrupt"));
    std::fs::remove_dir_all(trio.data(1).join("store"))?;
    trio.launch(1, &[]);
    trio.failed(1, "coracle backup restore")
}
