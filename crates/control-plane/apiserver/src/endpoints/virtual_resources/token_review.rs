//! TokenReview: authenticates a token on the caller's behalf.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use coracle_api::status::Status;
use serde_json::{Value, json};

use crate::authentication::{Authenticator, Freshness, TokenError, user_of};

/// Authenticates the review's token and fills in its status.
///
/// # Errors
/// 400 without a token, and 503 if it cannot be checked. Callers would treat an unauthenticated review as a rejection.
pub(super) async fn create(authenticator: &Authenticator, mut review: Value) -> Result<Value, Status> {
    let issuer = authenticator.tokens().signer().issuer();
    let token = review.pointer("/spec/token").and_then(Value::as_str).unwrap_or_default();
    if token.is_empty() {
        return Err(Status::bad_request("token is required for TokenReview in authentication"));
    }
    let requested = review.pointer("/spec/audiences").and_then(Value::as_array);
    let mut audiences: Vec<&str> = requested.into_iter().flatten().filter_map(Value::as_str).collect();
    if audiences.is_empty() {
        audiences.push(issuer);
    }
    let is_for_us = audiences.contains(&issuer);
    let verified = authenticator.tokens().verify(token, &audiences, Freshness::Latest).await;
    let mut status = match verified.map_err(TokenError::from) {
        Ok(claims) => {
            let common: Vec<&str> =
                audiences.iter().copied().filter(|a| claims.aud.iter().any(|b| b == a)).collect();
            json!({ "authenticated": true, "user": user_of(&claims), "audiences": common })
        }
        Err(error) if error.is_inconclusive() => return Err(error.status()),
        // Other token types implicitly have this server as their audience.
        Err(error) => match authenticator.authenticate_token(token, Freshness::Latest).await {
            Ok(user) if is_for_us => {
                json!({ "authenticated": true, "user": user, "audiences": [issuer] })
            }
            Err(error) if is_for_us && error.is_inconclusive() => return Err(error.status()),
            _ if !names_issuer(token, issuer) => json!({ "user": {}, "error": "invalid bearer token" }),
            _ => json!({ "user": {}, "error": error.to_string() }),
        },
    };
    if status["authenticated"] != true {
        // kube-apiserver overwrites these only for a valid token.
        for name in ["user", "audiences"] {
            if let Some(sent) = review["status"].get(name) {
                status[name] = sent.clone();
            }
        }
    }
    review["status"] = status;
    review["kind"] = "TokenReview".into();
    review["apiVersion"] = "authentication.k8s.io/v1".into();
    if review.get("metadata").is_none() {
        review["metadata"] = json!({});
    }
    Ok(review)
}

/// Whether `token` is a JWT that claims to be from `issuer`. Only then does a review explain why it is invalid.
fn names_issuer(token: &str, issuer: &str) -> bool {
    let parts: Vec<&str> = token.split('.').collect();
    let [_, claims, _] = parts.as_slice() else { return false };
    let claims = URL_SAFE_NO_PAD.decode(claims).unwrap_or_default();
    serde_json::from_slice::<Value>(&claims).is_ok_and(|claims| claims["iss"] == issuer)
}
