//! Commands that run outside of pods, as functions from bytes to bytes.

use std::time::Duration;

use bytes::Bytes;
use coracle_images::{Store, builtin};
use coracle_wasi::{FunctionError, Functions, Limits};

const LIMITS: Limits = Limits { timeout: Duration::from_secs(20), memory_bytes: 64 << 20 };

fn functions() -> Functions {
    let images = Store::ephemeral(None, Some(coracle_test_support::code_cache_dir())).unwrap();
    builtin::register(&images).unwrap();
    Functions::new(images).unwrap()
}

#[tokio::test]
async fn policy_module_responds_to_its_input() {
    let review = r#"{"kind":"AdmissionReview","apiVersion":"admission.k8s.io/v1","settings":{"allowedImages":["a/"]},
        "request":{"uid":"u","object":{"spec":{"containers":[{"image":"a/x"},{"image":"b/y"}]}}}}"#;
    let answer = functions().call("coracle.local/samples/policy", review.into(), LIMITS).await.unwrap();
    let answer: serde_json::Value = serde_json::from_slice(&answer).unwrap();
    assert_eq!(answer["response"]["allowed"], false);
    assert_eq!(answer["response"]["status"]["message"], "images are not allowed: b/y");
}

#[tokio::test]
async fn exceeded_limits_and_traps_are_errors() {
    let functions = functions();
    let call = |name: &str, limits: Limits| {
        let functions = functions.clone();
        let image = format!("coracle.local/samples/{name}");
        async move { functions.call(&image, Bytes::new(), limits).await.unwrap_err() }
    };
    let short = Limits { timeout: Duration::from_millis(50), ..LIMITS };
    assert!(matches!(call("spin", short).await, FunctionError::TimedOut(_)));
    let small = Limits { memory_bytes: 8 << 20, ..LIMITS };
    assert!(call("memhog", small).await.to_string().contains("memory"));
    assert!(matches!(call("policy", LIMITS).await, FunctionError::Failed { .. }), "empty input");
    assert!(matches!(call("hello", LIMITS).await, FunctionError::Program { .. }), "not a WASI command");
    assert!(matches!(call("nobody", LIMITS).await, FunctionError::NoImage(_)));
}
