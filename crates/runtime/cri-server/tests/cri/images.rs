//! Images: local ones run without a pull, missing ones are reported, and unrunnable ones are rejected at
//! container creation.

use coracle_cri::runtime::v1::*;
use tonic::Code;

use crate::support::{Node, container};

fn spec(image: &str) -> Option<ImageSpec> {
    Some(ImageSpec { image: image.to_owned(), ..Default::default() })
}

#[tokio::test(flavor = "multi_thread")]
async fn pulls_present_and_missing_images() {
    let node = Node::start().await;
    let mut images = node.images.clone();
    let pull = |image: &str| PullImageRequest { image: spec(image), ..Default::default() };
    let pulled = images.pull_image(pull("coracle.local/samples/hello")).await.unwrap().into_inner();
    let status = ImageStatusRequest { image: spec("coracle.local/samples/hello:latest"), verbose: false };
    let image = images.image_status(status).await.unwrap().into_inner().image.unwrap();
    assert_eq!(pulled.image_ref, image.id);
    assert_eq!(image.repo_tags, ["coracle.local/samples/hello:latest"]);
    assert!(image.size > 0 && image.pinned);

    let absent = images.pull_image(pull("127.0.0.1:1/nobody:v1")).await.unwrap_err();
    assert_eq!(absent.code(), Code::Unavailable);
    assert!(absent.message().contains("127.0.0.1:1"), "{absent}");
    let invalid = images.pull_image(pull("Not An Image")).await.unwrap_err();
    assert_eq!(invalid.code(), Code::InvalidArgument);
    assert!(invalid.message().starts_with("InvalidImageName"), "{invalid}");
    let absent = ImageStatusRequest { image: spec("nginx"), verbose: false };
    assert_eq!(images.image_status(absent).await.unwrap().into_inner().image, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn loads_runs_and_removes_image() {
    let node = Node::start().await;
    let mut images = node.images.clone();
    let module = node.store.module(&node.store.resolve("coracle.local/samples/cli").unwrap().id).unwrap();
    let mut mine = module.to_vec();
    mine.extend_from_slice(b"\0\x02\x01x");
    node.store.load(&mine, "team/app").unwrap();
    let pod = node.sandbox("p").await;
    let mut config = container("cli", &["echo:mine"]);
    config.image = spec("team/app:latest");
    assert_eq!(pod.complete(config).await.exit_code, 0);
    let listed = images.list_images(ListImagesRequest::default()).await.unwrap().into_inner().images;
    assert!(listed.iter().any(|image| image.repo_tags == ["docker.io/team/app:latest"]));
    let remove = |image: &str| RemoveImageRequest { image: spec(image) };
    images.remove_image(remove("team/app")).await.unwrap();
    images.remove_image(remove("team/app")).await.unwrap();
    let builtin = images.remove_image(remove("coracle.local/samples/cli")).await.unwrap_err();
    assert_eq!(builtin.code(), Code::FailedPrecondition);
    let info = images.image_fs_info(ImageFsInfoRequest {}).await.unwrap().into_inner();
    assert_eq!(info.image_filesystems.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_unrunnable_images_with_reason() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    // (import "env" "missing" (func)), a core module.
    let foreign = b"\0asm\x01\0\0\0\x01\x04\x01\x60\0\0\x02\x0f\x01\x03env\x07missing\0\0";
    let component = r#"(component (import "acme:db/rows@1.0.0" (instance (export "count" (func)))))"#;
    let component = &wat::parse_str(component).unwrap();
    let cases: [(&str, &[u8], &str); 4] = [
        ("foreign", foreign, "unsupported import env#missing: "),
        ("component", component, "unsupported import acme:db/rows@1.0.0: "),
        ("empty", b"\0asm\x01\0\0\0", "no entry point"),
        ("nothing", b"\0asm\x0d\0\x01\0", "no entry point"),
    ];
    for (name, module, expected) in cases {
        node.store.load(module, name).unwrap();
        let mut config = container("cli", &[]);
        config.image = spec(name);
        let refused = pod.create(config).await.unwrap_err();
        assert_eq!(refused.code(), Code::InvalidArgument);
        assert!(refused.message().contains(expected), "{name}: {refused}");
        assert!(refused.message().contains(name), "{refused}");
    }
    let mut config = container("cli", &[]);
    config.image = spec("absent");
    assert_eq!(pod.create(config).await.unwrap_err().code(), Code::NotFound);
}
