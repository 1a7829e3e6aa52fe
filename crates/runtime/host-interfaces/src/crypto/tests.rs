//! Limits and key handling. The language tests compare results with those of Node.js and CPython.

use std::sync::Arc;

use coracle_util::budget::Resource;
use tokio::sync::oneshot;

use super::wit::{Argon2Kind, CipherMode, Host as _, HostCipher, HostHasher};
use super::*;
use crate::context::{SLOW_JOBS_MAX, SlowJobs};
use crate::testing::FakeContainer;

#[test]
fn keys_survive_encoding_and_sign() {
    for (kind, scheme, hash) in [
        (KeyKind::Rsa, Scheme::Pss, Hash::Sha256),
        (KeyKind::P256, Scheme::Ecdsa, Hash::Sha256),
        (KeyKind::P384, Scheme::EcdsaDer, Hash::Sha256),
        (KeyKind::P521, Scheme::Ecdsa, Hash::Sha512),
        (KeyKind::Ed25519, Scheme::Ed25519, Hash::Sha512),
    ] {
        let mut key = keys::generate(kind, 2048).unwrap();
        let [private, public] = [KeyFormat::Pkcs8, KeyFormat::Spki]
            .map(|format| keys::decode(format, &keys::encode(format, key.clone()).unwrap()).unwrap());
        let signature = signatures::sign(scheme, hash, &private, b"a").unwrap();
        assert!(signatures::verify(scheme, hash, &public, b"a", &signature).unwrap(), "{kind:?}");
        assert!(!signatures::verify(scheme, hash, &public, b"b", &signature).unwrap(), "{kind:?}");
        assert!(signatures::sign(scheme, hash, &public, b"a").is_err(), "{kind:?}");
        key.public_key[9] ^= 1;
        assert!(keys::encode(KeyFormat::Pkcs8, key).is_err(), "{kind:?}");
    }
}

// Threat model: Cryptography and compression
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
    assert!(matches!(
        wit::Host::digest(&mut host, "md5".into(), None, vec![0; 2 << 20]).await,
        Err(Error::Limit(_))
    ));
    for (memory_kib, passes, lanes) in [(2048, 1, 1), (8, u32::MAX, 1), (8, 1, u32::MAX)] {
        let options = Argon2Options {
            kind: Argon2Kind::Argon2id,
            memory_kib,
            passes,
            lanes,
            secret: vec![],
            associated_data: vec![],
        };
        let result = host.argon2(vec![], vec![0; 8], options, 32).await;
        assert!(matches!(result, Err(Error::Limit(_))), "{memory_kib} {passes} {lanes}");
    }
    assert!(matches!(host.generate_key(KeyKind::Rsa, 16384).await, Err(Error::Unsupported(_))));
    // RFC 7914, section 12.
    assert_eq!(host.scrypt(vec![], vec![], 16, 1, 1, 4).await.unwrap(), [0x77, 0xd6, 0x57, 0x62]);
    assert_eq!(context.budget().used(Resource::Memory), 0);
}

// Threat model: Cryptography and compression
#[tokio::test]
async fn hashers_and_ciphers_are_charged_and_bounded() {
    let context = Context::new(FakeContainer::new(""));
    context.budget().set_limit(Resource::Memory, Some(5 << 10));
    let grants = Arc::default();
    let mut table = wasmtime::component::ResourceTable::new();
    let host =
        &mut View { context: &context, grants: &grants, stores_dropped_blobs: false, table: &mut table };
    let cipher = HostCipher::start(host, CipherMode::AesCtr, true, vec![0; 16], vec![0; 16]).await.unwrap();
    let hasher = HostHasher::start(host, "sha256".into(), None).await.unwrap();

    assert!(matches!(HostHasher::start(host, "sha256".into(), None).await, Err(Error::Limit(_))));
    assert!(matches!(HostHasher::update(host, hasher, vec![0; 65 << 10]).await, Err(Error::Limit(_))));
    assert!(matches!(HostCipher::update(host, cipher, vec![0; 65 << 10]).await, Err(Error::Limit(_))));
    drop(table);
    assert_eq!(context.budget().used(Resource::Memory), 0);
}

/// These modes are composed here, so ring checks them.
#[test]
fn authenticated_ciphers_match_ring_however_the_input_is_split() {
    use ring::aead::{AES_256_GCM, Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};

    let context = Context::new(FakeContainer::new(""));
    let message: Vec<u8> = (0..100).collect();
    for (mode, algorithm) in
        [(CipherMode::AesGcm, &AES_256_GCM), (CipherMode::Chacha20Poly1305, &CHACHA20_POLY1305)]
    {
        let mut sealed = message.clone();
        let key = LessSafeKey::new(UnboundKey::new(algorithm, &[1; 32]).unwrap());
        let nonce = Nonce::assume_unique_for_key([2; 12]);
        key.seal_in_place_append_tag(nonce, Aad::from(&message[..21]), &mut sealed).unwrap();
        let (ciphertext, tag) = sealed.split_at(message.len());

        for part_bytes in [1, 15, 16, 17, 100] {
            let process = |is_encrypting, input: &[u8], tag: &[u8]| -> Result<Vec<u8>> {
                let mut cipher =
                    ciphers::Cipher::start(mode, is_encrypting, &[1; 32], &[2; 12], reserve(&context, 0)?)?;
                let mut output = cipher.update(Vec::new())?;
                for part in message[..21].chunks(part_bytes) {
                    cipher.authenticate(part)?;
                }
                for part in input.chunks(part_bytes) {
                    output.extend(cipher.update(part.to_vec())?);
                }
                output.extend(cipher.finish(tag)?);
                Ok(output)
            };
            assert_eq!(process(true, &message, &[]).unwrap(), sealed, "{mode:?} {part_bytes}");
            assert_eq!(process(false, ciphertext, tag).unwrap(), message, "{mode:?} {part_bytes}");
            for wrong in [&[][..], &tag[..3], &[0; 16], &[tag, &[0]].concat()] {
                assert!(process(false, ciphertext, wrong).is_err(), "{mode:?} {wrong:?}");
            }
        }
    }
}

// Threat model: Cryptography and compression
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
