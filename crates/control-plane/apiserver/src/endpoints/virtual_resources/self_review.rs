//! SelfSubjectReview: returns the caller's identity (KEP-3325).

use coracle_api::time;
use coracle_api::user::UserInfo;
use jiff::Timestamp;
use serde_json::{Value, json};

/// Builds the review for `user`.
pub(super) fn create(user: &UserInfo) -> Value {
    json!({
        "kind": "SelfSubjectReview",
        "apiVersion": "authentication.k8s.io/v1",
        "metadata": { "creationTimestamp": time::format_seconds(Timestamp::now()) },
        "status": { "userInfo": user },
    })
}
