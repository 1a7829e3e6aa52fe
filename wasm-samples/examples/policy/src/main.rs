//! `policy`: an admission policy. It reads an `admission.k8s.io/v1` AdmissionReview from stdin and writes the
//! response to stdout.
//!
//! A pod is admitted only if each image starts with a prefix listed in the policy's `settings.allowedImages`.
//! Install it with `wasm-samples/policy.yaml`.

use std::io::{self, Read};

use serde_json::{Value, json};

fn main() {
    let mut text = String::new();
    io::stdin().read_to_string(&mut text).expect("stdin should be valid UTF-8");
    let review: Value = serde_json::from_str(&text).expect("the AdmissionReview should be valid JSON");
    let disallowed = disallowed_images(&review["request"]["object"], &review["settings"]["allowedImages"]);
    let mut response = json!({ "uid": review["request"]["uid"], "allowed": disallowed.is_empty() });
    if !disallowed.is_empty() {
        let message = format!("images are not allowed: {}", disallowed.join(", "));
        response["status"] = json!({ "code": 403, "message": message });
    }
    print!("{}", json!({ "kind": review["kind"], "apiVersion": review["apiVersion"], "response": response }));
}

/// Returns the pod's images that match none of the allowed prefixes.
fn disallowed_images(pod: &Value, allowed: &Value) -> Vec<String> {
    let allowed: Vec<&str> = allowed.as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    let lists = ["containers", "initContainers", "ephemeralContainers"].into_iter();
    let containers = lists.filter_map(|list| pod["spec"][list].as_array()).flatten();
    let images = containers.filter_map(|container| container["image"].as_str());
    images.filter(|image| !allowed.iter().any(|start| image.starts_with(start))).map(str::to_owned).collect()
}
