//! Static token file and webhook token authentication.

use std::collections::HashMap;

use coracle_api::user::UserInfo;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::outbound::{CallError, Outbound, ReviewWebhook};

/// A token file line that lacks a required field.
#[derive(Debug, thiserror::Error)]
#[error("line {line}: expected at least 3 columns (token, user, uid)")]
pub struct TokenFileError {
    /// Its number, from 1.
    line: usize,
}

/// A failed webhook token review.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReviewError {
    #[error(transparent)]
    Call(#[from] CallError),
    /// The webhook rejected the token.
    #[error("{message}")]
    Refused { message: String },
    #[error("token webhook returned no username")]
    NoUser,
}

/// The lines of a token file: `token,user,uid[,"group1,group2"]`.
#[derive(Default)]
pub(super) struct StaticTokens(HashMap<[u8; 32], UserInfo>);

impl StaticTokens {
    /// Parses a token file.
    ///
    /// # Errors
    /// The first incomplete line.
    pub(super) fn parse(text: &str) -> Result<Self, TokenFileError> {
        let mut tokens = HashMap::new();
        for (number, line) in text.lines().enumerate().filter(|(_, line)| !line.trim().is_empty()) {
            let incomplete = TokenFileError { line: number + 1 };
            let [token, name, uid, groups @ ..] = &split_csv(line)[..] else { return Err(incomplete) };
            if token.is_empty() || name.is_empty() {
                return Err(incomplete);
            }
            let groups =
                groups.iter().flat_map(|list| list.split(',')).map(str::trim).filter(|g| !g.is_empty());
            let mut user = UserInfo::new(name.clone(), groups);
            user.uid.clone_from(uid);
            tokens.insert(Sha256::digest(token.as_bytes()).into(), user);
        }
        Ok(Self(tokens))
    }

    /// Looks up a token by its digest, so that timing does not leak a matching prefix.
    pub(super) fn user(&self, token: &str) -> Option<&UserInfo> {
        if self.0.is_empty() {
            return None;
        }
        self.0.get(Sha256::digest(token.as_bytes()).as_slice())
    }
}

/// Splits a CSV line, honoring double quotes.
fn split_csv(line: &str) -> Vec<String> {
    let mut all = vec![String::new()];
    let mut quoted = false;
    for c in line.trim().chars() {
        match c {
            '"' => quoted = !quoted,
            ',' if !quoted => all.push(String::new()),
            c => all.last_mut().into_iter().for_each(|field| field.push(c)),
        }
    }
    all.into_iter().map(|field| field.trim().to_owned()).collect()
}

/// Authenticates a token by sending a TokenReview to the webhook.
///
/// # Errors
/// If the call fails or the token is rejected.
pub(super) async fn review_token(
    remote: &ReviewWebhook,
    outbound: &Outbound,
    token: &str,
) -> Result<UserInfo, ReviewError> {
    let review = json!({
        "kind": "TokenReview",
        "apiVersion": "authentication.k8s.io/v1",
        "spec": { "token": token },
    });
    let response = remote.review(outbound, &review).await?;
    let status = response.get("status").unwrap_or(&Value::Null);
    if status.get("authenticated") != Some(&Value::Bool(true)) {
        let message =
            status.get("error").and_then(Value::as_str).unwrap_or("token webhook rejected the token");
        return Err(ReviewError::Refused { message: message.to_owned() });
    }
    let user = status.get("user").unwrap_or(&Value::Null);
    let text = |key: &str| user.get(key).and_then(Value::as_str).unwrap_or_default();
    if text("username").is_empty() {
        return Err(ReviewError::NoUser);
    }
    let list = |value: Option<&Value>| -> Vec<String> {
        let all = value.and_then(Value::as_array).into_iter().flatten();
        all.filter_map(Value::as_str).map(str::to_owned).collect()
    };
    let mut user_info = UserInfo::new(text("username"), list(user.get("groups")));
    user_info.uid = text("uid").to_owned();
    for (key, values) in user.get("extra").and_then(Value::as_object).into_iter().flatten() {
        user_info.extra.insert(key.clone(), list(Some(values)));
    }
    Ok(user_info)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_users_and_groups_from_token_file() {
        let tokens = StaticTokens::parse("s3cret,ann,7,\"devs, ops\"\n\nother,bob,8\n").unwrap();
        let ann = tokens.user("s3cret").unwrap();
        assert_eq!((ann.name.as_str(), ann.uid.as_str()), ("ann", "7"));
        assert!(ann.in_group("devs") && ann.in_group("ops") && ann.in_group(UserInfo::AUTHENTICATED));
        assert!(tokens.user("other").is_some() && tokens.user("S3CRET").is_none());
        assert!(StaticTokens::parse("a,b").is_err() && StaticTokens::parse(",b,c").is_err());
    }
}
