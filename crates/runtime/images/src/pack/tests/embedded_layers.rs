//! Tests modules with embedded layers.

use std::os::unix::fs::MetadataExt as _;

use super::*;

fn layer(files: &[(&str, &[u8])]) -> Vec<u8> {
    let files = files.iter().map(|(name, content)| ((*name).to_owned(), Bytes::copy_from_slice(content)));
    gzip(&to_tar(files.collect()).unwrap()).unwrap()
}

fn section(id: u8, content: &[u8]) -> Vec<u8> {
    let size = content.len();
    [&[id, size as u8 | 0x80, (size >> 7) as u8 | 0x80, (size >> 14) as u8][..], content].concat()
}

fn module(layers: &[Vec<u8>]) -> Bytes {
    let sections =
        layers.iter().flat_map(|layer| section(0, &[&b"\x0dcoracle:layer"[..], &layer[..]].concat()));
    COMPONENT.iter().copied().chain(sections).collect()
}

#[tokio::test]
async fn every_image_format_shares_the_interpreter() {
    let wasm = module(&[layer(&[("a", b"lower"), ("m/1.sql", b"")]), layer(&[("a", b"upper")])]);
    let tar = Bytes::from(layer(&[("app.wasm", &wasm[..]), ("a", b"image")]));
    let packed = |body: &Bytes| {
        let app = AppImage::from_body(body.clone()).unwrap();
        assert!(app.has_directory("/m") && !app.has_directory("a"));
        (app.manifest, app.blobs)
    };
    let config = || (media::CONFIG, Bytes::from_static(b"{}"));
    for ((manifest, blobs), expected) in [
        (packed(&wasm), "upper"),
        (packed(&tar), "image"),
        (describe(config(), vec![(media::WASM, wasm)]), "upper"),
        (describe(config(), vec![(media::FILES, tar)]), "image"),
    ] {
        let store = Store::open(None).unwrap();
        let image = store.image(&import(&store, manifest, &blobs).await.unwrap()).unwrap();
        assert_eq!(store.module(&image.modules[0].digest).unwrap(), COMPONENT);
        let root = image.root.unwrap();
        assert_eq!(fs::read_to_string(root.path().join("a")).unwrap(), expected);
        assert!(root.path().join("m/1.sql").exists());
    }
}

// Threat model: Private images
#[test]
fn only_releases_in_one_repository_share_unchanged_files() {
    let puller = Puller::from(Store::open(None).unwrap());
    let load = |name: &str, last: u8| {
        let changed = [vec![7; 100_000], vec![last]].concat();
        let wasm = module(&[layer(&[("same", b"same"), ("changed", &changed[..])])]);
        let root = puller.store().image(&puller.load_module(wasm, name).unwrap()).unwrap().root.unwrap();
        assert!(fs::read(root.path().join("changed")).unwrap() == changed);
        root.path().join("same").metadata().unwrap().ino()
    };
    let first = load("app:1", 1);
    assert_eq!(load("app:2", 2), first);
    assert_ne!(load("other:1", 3), first);
}

#[test]
fn keeps_sections_that_follow_a_layer() {
    let other = section(0, b"\x01a");
    let (code, found) = embedded::split([&module(&[vec![1]])[..], &other[..]].concat().into()).unwrap();
    assert_eq!(code, [COMPONENT, &other[..]].concat());
    assert_eq!(found, [Bytes::from_static(&[1])]);
}

// Threat model: Hostile layers
#[tokio::test]
async fn rejects_hostile_and_misplaced_layers() {
    let valid = layer(&[("a", &[0; 4096])]);
    for (sections, message) in [
        (vec![valid.clone(); 17], "16 embedded layers"),
        (vec![b"not an archive".to_vec()], "invalid archive"),
        (vec![valid[..valid.len() - 4].to_vec()], "invalid archive"),
        (vec![layer(&[(".wh.a", b"")])], "invalid file path"),
    ] {
        let error = AppImage::from_body(module(&sections)).unwrap_err().to_string();
        assert!(error.contains(message), "{message}: {error}");
    }
    let mut total = layers::Size::default();
    for (bytes_max, fits) in [(1024, false), (8192, true), (8192, false)] {
        assert_eq!(layers::summarize(&valid, &mut total, bytes_max).is_ok(), fits);
    }

    let wasm = module(&[valid]);
    let spin = project("source = 'web.wasm'", &[]);
    assert!(embedded::check_absent(&[COMPONENT, &section(4, &wasm)[..]].concat()).is_err());
    fs::write(spin.path().join("web.wasm"), wasm).unwrap();
    assert!(matches!(pack(&spin).await, Err(PackError::Layers(_))));
}

#[test]
fn detects_migrations_that_are_only_in_subdirectories() {
    for (names, expected) in [
        ("m/init/up.sql m/lock.toml", true),
        ("m/1.sql m/archive/0.sql", false),
        ("m/meta/journal.json other/a/1.sql", false),
    ] {
        let mut files: Vec<_> = names.split(' ').map(|name| (name, &b""[..])).collect();
        let embedded = AppImage::from_body(module(&[layer(&files)])).unwrap();
        assert_eq!(embedded.has_only_nested_sql("m"), expected, "{names}");

        files.push(("app.wasm", COMPONENT));
        let archive = AppImage::from_body(layer(&files).into()).unwrap();
        assert_eq!(archive.has_only_nested_sql("m"), expected, "{names}");
    }
}

#[test]
fn directories_are_relative_to_the_project() {
    let files = [("app/m/1.sql", &b""[..]), ("app/.coracle/project", b"")];
    assert!(AppImage::from_body(module(&[layer(&files)])).unwrap().has_directory("m"));
    assert!(!AppImage::from_body(module(&[layer(&files[..1])])).unwrap().has_directory("m"));

    let archive = layer(&[("app.wasm", &module(&[layer(&files)])[..]), ("sql/1.sql", b"")]);
    let app = AppImage::from_body(archive.into()).unwrap();
    assert!(app.has_directory("/app/sql") && !app.has_directory("/sql"));
}
