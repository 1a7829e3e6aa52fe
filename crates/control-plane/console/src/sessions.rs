//! Signing in: a client that has credentials gets a one-time code, and a browser exchanges that for a bearer token.
//!
//! A code never grants more than its creator had. If created with a token, it yields that same token, with
//! the same expiry and revocation. A certificate cannot be handed to a page, so it yields a session token for
//! the same user and groups that expires no later than the certificate.

use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::api::{Caller, Credential};
use crate::vault::{self, Purpose, Vault};
use crate::wire::now_s;

/// The prefix of session tokens.
const TOKEN_PREFIX: &str = "coracle-console-";
/// Lifetime of a one-time code, within which a browser must start and redeem it.
const CODE_TTL_S: i64 = 120;
/// Lifetime of the code in the URL printed at startup.
const STARTUP_CODE_TTL_S: i64 = 15 * 60;
/// Maximum lifetime of a session.
const SESSION_TTL_S: i64 = 12 * 3600;

/// A caller's credential in a storable form.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Grant {
    Token(String),
    User { user: UserInfo, not_after_s: i64 },
}

impl Grant {
    /// Returns 403 for impersonated users and nodes, whose revocation a session would not notice.
    pub(crate) fn for_caller(caller: &Caller) -> Result<Self, Status> {
        let forbidden = |message: &str| Err(Status::failure(403, "Forbidden", message));
        match &caller.credential {
            Credential::Impersonation => forbidden("the console does not support impersonation"),
            _ if caller.user.in_group("system:nodes") => forbidden("nodes cannot use the console"),
            Credential::Token(token) => Ok(Self::Token(token.clone())),
            Credential::Certificate { not_after_s } => {
                Ok(Self::User { user: caller.user.clone(), not_after_s: *not_after_s })
            }
        }
    }
}

/// Codes and sessions.
pub(crate) struct Sessions {
    pub(crate) vault: Vault,
    /// Kept in memory, so that starting a cluster writes nothing.
    startup: Mutex<Option<StartupCode>>,
}

struct StartupCode {
    digest: [u8; 32],
    user: UserInfo,
    expires: i64,
}

impl Sessions {
    pub(crate) fn new(vault: Vault) -> Self {
        Self { vault, startup: Mutex::default() }
    }

    /// Issues a one-time code for the caller. Returns it with its expiry in Unix seconds.
    pub(crate) async fn issue_code(&self, caller: &Caller) -> Result<(String, i64), Status> {
        let expires = now_s() + CODE_TTL_S;
        Ok((
            self.vault.issue(Purpose::Code, &caller.user.name, Grant::for_caller(caller)?, expires).await?,
            expires,
        ))
    }

    /// Issues the startup code, which only this server knows.
    pub(crate) fn issue_startup_code(&self, user: UserInfo) -> String {
        let code = vault::new_secret(&user.name);
        let digest = Sha256::digest(&code).into();
        let expires = now_s() + STARTUP_CODE_TTL_S;
        *self.startup.lock() = Some(StartupCode { digest, user, expires });
        code
    }

    /// Exchanges a code for a token; 401 if it is unknown, used or expired.
    pub(crate) async fn redeem(&self, code: &str) -> Result<String, Status> {
        let digest: [u8; 32] = Sha256::digest(code).into();
        let startup =
            self.startup.lock().take_if(|startup| startup.digest == digest && now_s() < startup.expires);
        let grant = match startup {
            Some(startup) => Some(Grant::User { user: startup.user, not_after_s: i64::MAX }),
            None => self.vault.take(Purpose::Code, code).await?,
        };
        match grant {
            Some(Grant::Token(token)) => Ok(token),
            Some(Grant::User { user, not_after_s }) => {
                let expires = not_after_s.min(now_s() + SESSION_TTL_S);
                let secret = self.vault.issue(Purpose::Session, &user.name, &user, expires).await?;
                Ok(format!("{TOKEN_PREFIX}{secret}"))
            }
            None => {
                let message =
                    "this login link has expired or was already used; run `coracle ui` to open a new one";
                Err(Status::failure(401, "Unauthorized", message))
            }
        }
    }

    /// Authenticates a session token; `None` for other kinds of token. Sessions remain usable without a
    /// quorum, so that the console can show what is wrong.
    pub(crate) fn authenticate(&self, token: &str) -> Option<impl Future<Output = Result<UserInfo, Status>>> {
        let secret = token.strip_prefix(TOKEN_PREFIX)?;
        Some(async move {
            self.vault
                .get_even_without_quorum(Purpose::Session, secret)
                .await?
                .ok_or_else(Status::unauthorized)
        })
    }

    /// Revokes the caller's session, if it authenticated with one.
    pub(crate) async fn revoke(&self, caller: &Caller) -> Result<(), Status> {
        if let Credential::Token(token) = &caller.credential
            && let Some(secret) = token.strip_prefix(TOKEN_PREFIX)
        {
            self.vault.take::<UserInfo>(Purpose::Session, secret).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use coracle_store::{Embedded, EmbeddedConfig};

    use super::*;

    #[tokio::test]
    async fn session_expires_with_its_certificate_and_startup_code_is_single_use() {
        let store = Embedded::open(EmbeddedConfig::default()).await.unwrap();
        let sessions = Sessions::new(Vault(store));
        let ann = UserInfo::new("ann", ["team"]);
        for (left_s, user) in [(600, Some(ann.clone())), (0, None)] {
            let credential = Credential::Certificate { not_after_s: now_s() + left_s };
            let (code, _) = sessions.issue_code(&Caller { user: ann.clone(), credential }).await.unwrap();
            let token = sessions.redeem(&code).await.unwrap();
            assert_eq!(sessions.authenticate(&token).unwrap().await.ok(), user);
        }
        let code = sessions.issue_startup_code(ann.clone());
        assert!(sessions.redeem(&vault::new_secret("ann")).await.is_err());
        let token = sessions.redeem(&code).await.unwrap();
        assert_eq!(sessions.authenticate(&token).unwrap().await.unwrap(), ann);
        assert_eq!(sessions.redeem(&code).await.unwrap_err().code, 401);
    }
}
