//! Limits and key handling. The language tests compare results with those of Node.js and CPython.

use coracle_util::budget::Resource;
use tokio::sync::oneshot;

use super::wit::Host as _;
use super::*;
use crate::testing::FakeContainer;

#[test]
fn keys_survive_encoding_and_sign() {
    for (kind, scheme, hash) in [
        (KeyKind::Rsa, Scheme::Pss, Hash::Sha256),
        (KeyKind::P256, Scheme::Ecdsa, Hash::Sha256),
        (KeyKind::P384, Scheme::Ecdsa, Hash::Sha384),
        (KeyKind::P521, Scheme::Ecdsa, Hash::Sha512),
        (KeyKind::Ed25519, Scheme::Ed25519, Hash::Sha512),
    ] {
        let mut key = keys::generate(kind, 2048).unwrap();
        let [private, public] = [KeyFormat::Pkcs8, KeyFormat::Spki]
            .map(|format| keys::decode(format, &keys::encode(format, &key).unwrap()).unwrap());
        let signature = signatures::sign(scheme, hash, &private, b"a").unwrap();
        assert!(signatures::verify(scheme, hash, &public, b"a", &signature).unwrap(), "{kind:?}");
        assert!(!signatures::verify(scheme, hash, &public, b"b", &signature).unwrap(), "{kind:?}");
        assert!(signatures::sign(scheme, hash, &public, b"a").is_err(), "{kind:?}");
        key.public_key[9] ^= 1;
        assert!(keys::encode(KeyFormat::Pkcs8, &key).is_err(), "{kind:?}");
    }
}

#[tokio::test]
async fn cryptographic_work_is_bounded() {
    let context = Context::new(FakeContainer::new(""));
    context.budget().set_limit(Resource::Memory, Some(1 << 20));
    let grants = Arc::default();
    let mut table = wasmtime::component::ResourceTable::new();
    let mut host =
        View { context: &context, grants: &grants, stores_dropped_blobs: false, table: &mut table };
    for (salt, iterations, length) in
        [(0, u32::MAX, 32), (0, 1_000_000, 1024), (0, 1, u32::MAX), (1 << 16, 1, 32)]
    {
        let result = host.pbkdf2(Hash::Sha256, vec![], vec![0; salt], iterations, length).await;
        assert!(matches!(result, Err(Error::Limit(_))), "{salt} {iterations} {length}");
    }
    for (n, r, p) in [(1 << 31, 1, 1), (2, u32::MAX, u32::MAX), (1024, 8, 1)] {
        let result = host.scrypt(vec![], vec![], n, r, p, 32).await;
        assert!(matches!(result, Err(Error::Limit(_))), "{n} {r} {p}");
    }
    assert!(matches!(host.hmac(Hash::Sha256, vec![], vec![0; 2 << 20]).await, Err(Error::Limit(_))));
    assert!(matches!(host.generate_key(KeyKind::Rsa, 16384).await, Err(Error::Unsupported(_))));
    // RFC 7914, section 12.
    assert_eq!(host.scrypt(vec![], vec![], 16, 1, 1, 4).await.unwrap(), [0x77, 0xd6, 0x57, 0x62]);
    assert_eq!(context.budget().used(Resource::Memory), 0);
}

#[tokio::test]
async fn abandoned_password_hash_stays_charged() {
    let context = Context::new(FakeContainer::new(""));
    let (start, started) = oneshot::channel::<()>();
    let (finish, finished) = oneshot::channel::<bool>();
    let job: Job<bool> = Box::new(move || {
        start.send(()).unwrap();
        Ok(finished.blocking_recv().unwrap())
    });
    tokio::select! {
        _ = run(&context, Cost::Slow { scratch_bytes: 100 }, 10, job) => panic!("the job finished early"),
        _ = started => {}
    }
    assert_eq!(context.budget().used(Resource::Memory), 110);
    assert_eq!(context.state::<SlowJobs>().0.available_permits(), SLOW_JOBS_MAX - 1);
    finish.send(true).unwrap();
}
