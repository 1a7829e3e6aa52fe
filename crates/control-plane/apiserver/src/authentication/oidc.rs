//! OpenID Connect tokens, configured like kube-apiserver's structured authentication (KEP-3331).

use std::time::{Duration, Instant};

use coracle_api::user::UserInfo;
use coracle_api_semantics::cel::{Budget, CelValue, CompileError, Program, Type, from_json};
use coracle_pki::tokens::OidcKeys;
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::Mutex;

use crate::outbound::{AddressError, CallError, Outbound, Server, Verification};

/// Timeout of each discovery or JWKS request.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum interval between JWKS fetches triggered by an unknown key.
const REFETCH_INTERVAL: Duration = Duration::from_secs(10);
/// The path of the OpenID Connect discovery document.
const DISCOVERY: &str = "/.well-known/openid-configuration";

/// `AuthenticationConfiguration` of `apiserver.config.k8s.io`.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Configuration {
    api_version: String,
    kind: String,
    #[serde(default)]
    jwt: Vec<Authenticator>,
    /// Rules for anonymous requests; `None` accepts them all as `system:anonymous`.
    #[serde(default)]
    pub(super) anonymous: Option<Anonymous>,
}

/// Which requests may come without credentials.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Anonymous {
    pub(super) enabled: bool,
    #[serde(default)]
    conditions: Vec<AnonymousPath>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct AnonymousPath {
    path: String,
}

impl Anonymous {
    /// Whether anonymous requests to `path` are accepted.
    pub(super) fn allows(&self, path: &str) -> bool {
        self.enabled && (self.conditions.is_empty() || self.conditions.iter().any(|one| one.path == path))
    }
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Authenticator {
    issuer: IssuerConfig,
    #[serde(default)]
    claim_validation_rules: Vec<Rule>,
    claim_mappings: Mappings,
    #[serde(default)]
    user_validation_rules: Vec<Rule>,
}

/// An OpenID provider whose tokens are accepted.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct IssuerConfig {
    /// The `iss` claim of its tokens.
    pub url: String,
    #[serde(default, rename = "discoveryURL")]
    discovery_url: String,
    /// The CA bundle for the issuer's certificate, as PEM; empty to use the system roots.
    #[serde(default)]
    pub certificate_authority: String,
    /// The accepted `aud` claims.
    pub audiences: Vec<String>,
    #[serde(default)]
    audience_match_policy: String,
}

impl IssuerConfig {
    /// Where its discovery document is: `discoveryURL`, or else the well-known path below `url`.
    #[must_use]
    pub fn discovery_url(&self) -> String {
        match self.discovery_url.as_str() {
            "" => format!("{}{DISCOVERY}", self.url.trim_end_matches('/')),
            other => other.to_owned(),
        }
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct Rule {
    claim: String,
    required_value: String,
    expression: String,
    message: String,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Mappings {
    username: Mapping,
    #[serde(default)]
    groups: Mapping,
    #[serde(default)]
    uid: Mapping,
    #[serde(default)]
    extra: Vec<ExtraMapping>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct Mapping {
    claim: String,
    prefix: String,
    expression: String,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct ExtraMapping {
    key: String,
    value_expression: String,
}

/// An invalid `AuthenticationConfiguration`.
#[derive(Debug, thiserror::Error)]
pub enum ConfigurationError {
    /// Invalid YAML or unknown fields. The parser's message already includes its causes.
    #[error("{0}")]
    Yaml(coracle_json::yaml::DecodeError),
    /// The document has the wrong kind or version.
    #[error("expected apiserver.config.k8s.io/v1 AuthenticationConfiguration")]
    Kind,
    /// An issuer has no audiences, or an unsupported match policy.
    #[error("issuer {issuer}: expected one audience, or several with audienceMatchPolicy MatchAny")]
    Audiences {
        /// Its URL.
        issuer: String,
    },
    /// An issuer has no username mapping.
    #[error("issuer {issuer}: claimMappings.username is missing")]
    Username {
        /// Its URL.
        issuer: String,
    },
    /// An issuer's URL is invalid.
    #[error(transparent)]
    Address(#[from] AddressError),
    /// An expression does not compile.
    #[error("issuer {issuer}: {expression}: {why}")]
    Expression {
        /// The URL of its issuer.
        issuer: String,
        /// The expression's source.
        expression: String,
        /// The compiler's error.
        why: CompileError,
    },
}

/// Why an issuer's keys could not be fetched.
#[derive(Debug, thiserror::Error)]
enum FetchError {
    /// The discovery or JWKS request failed.
    #[error(transparent)]
    Call(#[from] CallError),
    /// The issuer's `jwks_uri` is missing or invalid.
    #[error(transparent)]
    Address(#[from] AddressError),
    #[error("OIDC discovery returned issuer {reported:?}, expected {url:?}")]
    IssuerMismatch { reported: String, url: String },
    #[error(transparent)]
    KeySet(#[from] coracle_pki::Error),
}

/// Why an OIDC token is not accepted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum IssuerTokenError {
    /// The token may be valid: its key is not known, and the last fetch did not succeed.
    #[error("the keys of the OIDC issuer are unavailable")]
    KeysUnavailable,
    #[error("token signing key not found in the key set of issuer {issuer}")]
    UnknownKey { issuer: String },
    /// The signature, expiry or audience check failed.
    #[error(transparent)]
    Token(#[from] coracle_pki::Error),
    /// A claim or user validation rule failed.
    #[error("{message}")]
    Rule { message: String },
    #[error("the email address is not verified")]
    EmailNotVerified,
    #[error("token has no username claim")]
    NoUser,
    /// A configured expression failed to evaluate.
    #[error("{why}")]
    Expression { why: String },
}

impl Configuration {
    /// Reads a configuration from YAML or JSON.
    ///
    /// # Errors
    /// If it is malformed or of the wrong kind.
    pub fn parse(text: &str) -> Result<Self, ConfigurationError> {
        let configuration: Self = coracle_json::yaml::decode(text).map_err(ConfigurationError::Yaml)?;
        let version = configuration.api_version.strip_prefix("apiserver.config.k8s.io/");
        if !matches!(version, Some("v1" | "v1beta1")) || configuration.kind != "AuthenticationConfiguration" {
            return Err(ConfigurationError::Kind);
        }
        Ok(configuration)
    }

    /// The configured issuers, not yet validated.
    pub fn issuer_configs(&self) -> impl Iterator<Item = &IssuerConfig> {
        self.jwt.iter().map(|authenticator| &authenticator.issuer)
    }

    /// Validates and compiles the configured issuers.
    ///
    /// # Errors
    /// The first issuer's error.
    pub(super) fn issuers(self) -> Result<Vec<Issuer>, ConfigurationError> {
        self.jwt.into_iter().map(Issuer::new).collect()
    }
}

/// A trusted OIDC issuer.
pub(super) struct Issuer {
    config: Authenticator,
    server: Server,
    discovery: String,
    programs: Vec<(String, Program)>,
    /// Whether to reject a token whose `email_verified` claim is present and not `true`.
    checks_email: bool,
    keys: Mutex<Keys>,
}

#[derive(Default)]
struct Keys {
    jwks: Option<OidcKeys>,
    fetched_at: Option<Instant>,
    /// Whether the fetch that started at `fetched_at` has succeeded.
    is_current: bool,
}

impl Issuer {
    fn new(config: Authenticator) -> Result<Self, ConfigurationError> {
        let issuer_config = &config.issuer;
        let issuer = issuer_config.url.clone();
        if issuer_config.audiences.is_empty()
            || !matches!(issuer_config.audience_match_policy.as_str(), "" | "MatchAny")
        {
            return Err(ConfigurationError::Audiences { issuer });
        }
        if config.claim_mappings.username.is_empty() {
            return Err(ConfigurationError::Username { issuer });
        }
        let url = issuer_config.discovery_url();
        let (server, discovery) = Server::from_url(
            &url,
            issuer_config.certificate_authority.clone().into_bytes(),
            Verification::Standard,
        )?;
        let programs = config.programs()?;
        let checks_email = config.relies_on_email(&programs);
        Ok(Self { server, discovery, programs, checks_email, keys: Mutex::default(), config })
    }

    /// The `iss` of its tokens.
    pub(super) fn url(&self) -> &str {
        &self.config.issuer.url
    }

    /// Verifies a token and maps its claims to a user.
    ///
    /// # Errors
    /// Why it is rejected, for the log.
    pub(super) async fn authenticate(
        &self,
        token: &str,
        outbound: &Outbound,
    ) -> Result<UserInfo, IssuerTokenError> {
        let claims = self.claims(token, outbound).await?;
        self.user_of(&claims)
    }

    /// Validates the claims of a verified token, and maps them to a user.
    fn user_of(&self, claims: &Value) -> Result<UserInfo, IssuerTokenError> {
        for rule in &self.config.claim_validation_rules {
            let holds = match rule.claim.as_str() {
                "" => self.evaluate(&rule.expression, "claims", claims)? == CelValue::Bool(true),
                claim => claims.get(claim).and_then(Value::as_str) == Some(&rule.required_value),
            };
            if !holds {
                return Err(rule.violation());
            }
        }
        let mappings = &self.config.claim_mappings;
        if self.checks_email
            && claims.get("email_verified").is_some_and(|claim| claim.as_bool() != Some(true))
        {
            return Err(IssuerTokenError::EmailNotVerified);
        }
        let names = self.map_claims(&mappings.username, claims)?;
        let [name] = &names[..] else { return Err(IssuerTokenError::NoUser) };
        let mut user = UserInfo::new(name.clone(), self.map_claims(&mappings.groups, claims)?);
        user.uid = self.map_claims(&mappings.uid, claims)?.pop().unwrap_or_default();
        for extra in &mappings.extra {
            let values = strings(
                &self.evaluate(&extra.value_expression, "claims", claims)?.json().unwrap_or_default(),
            );
            if !values.is_empty() {
                user.extra.insert(extra.key.clone(), values);
            }
        }
        let user_value =
            json!({"username": user.name, "uid": user.uid, "groups": user.groups, "extra": user.extra});
        for rule in &self.config.user_validation_rules {
            if self.evaluate(&rule.expression, "user", &user_value)? != CelValue::Bool(true) {
                return Err(rule.violation());
            }
        }
        Ok(user)
    }

    async fn claims(&self, token: &str, outbound: &Outbound) -> Result<Value, IssuerTokenError> {
        let now_s = Timestamp::now().as_second();
        let mut keys = self.keys.lock().await;
        loop {
            if let Some(known) = &keys.jwks {
                let claims = known.verify(token, self.url(), &self.config.issuer.audiences, now_s);
                if let Some(claims) = claims? {
                    return Ok(claims);
                }
            }
            if keys.fetched_at.is_some_and(|fetched_at| fetched_at.elapsed() < REFETCH_INTERVAL) {
                if !keys.is_current {
                    return Err(IssuerTokenError::KeysUnavailable);
                }
                return Err(IssuerTokenError::UnknownKey { issuer: self.url().to_owned() });
            }

            keys.fetched_at = Some(Instant::now());
            keys.is_current = false;
            let fetched = self.fetch_keys(outbound).await.map_err(|error| {
                tracing::warn!(issuer = self.url(), %error, "failed to fetch OIDC issuer keys");
                IssuerTokenError::KeysUnavailable
            })?;
            keys.jwks = Some(fetched);
            keys.is_current = true;
        }
    }

    async fn fetch_keys(&self, outbound: &Outbound) -> Result<OidcKeys, FetchError> {
        let discovery = outbound.get(&self.server, &self.discovery, FETCH_TIMEOUT).await?;
        let config = |key: &str| discovery.get(key).and_then(Value::as_str).unwrap_or_default();
        if config("issuer") != self.url() {
            let config = config("issuer").to_owned();
            let url = self.url().to_owned();
            return Err(FetchError::IssuerMismatch { reported: config, url });
        }
        let (server, path) =
            Server::from_url(config("jwks_uri"), self.server.ca_pem.clone(), Verification::Standard)?;
        Ok(OidcKeys::parse(&outbound.get(&server, &path, FETCH_TIMEOUT).await?)?)
    }

    /// The values of a claim or expression, with their prefix.
    fn map_claims(&self, mapping: &Mapping, claims: &Value) -> Result<Vec<String>, IssuerTokenError> {
        if !mapping.expression.is_empty() {
            let value = self.evaluate(&mapping.expression, "claims", claims)?;
            return Ok(strings(&value.json().unwrap_or_default()));
        }
        let values = strings(claims.get(&mapping.claim).unwrap_or(&Value::Null));
        Ok(values.into_iter().map(|value| format!("{}{value}", mapping.prefix)).collect())
    }

    fn evaluate(&self, source: &str, variable: &str, value: &Value) -> Result<CelValue, IssuerTokenError> {
        let failed = |why| IssuerTokenError::Expression { why };
        let program = self.programs.iter().find(|(known, _)| known == source);
        let (_, program) = program.ok_or_else(|| failed("the expression was not compiled".to_owned()))?;
        let outcome = program.evaluate(&[(variable, from_json(value))], &mut Budget::default());
        outcome.map_err(|error| failed(error.to_string()))
    }
}

impl Authenticator {
    /// Compiles all CEL expressions.
    fn programs(&self) -> Result<Vec<(String, Program)>, ConfigurationError> {
        let mappings = &self.claim_mappings;
        let of_claims = self.claim_validation_rules.iter().map(|rule| &rule.expression);
        let of_claims = of_claims
            .chain([&mappings.username, &mappings.groups, &mappings.uid].map(|mapping| &mapping.expression))
            .chain(mappings.extra.iter().map(|extra| &extra.value_expression));
        let of_user = self.user_validation_rules.iter().map(|rule| &rule.expression);
        let all = of_claims.map(|source| (source, "claims")).chain(of_user.map(|source| (source, "user")));
        let compiled = all.filter(|(source, _)| !source.is_empty()).map(|(source, variable)| {
            let program = Program::compile(source, &[(variable, Type::Dyn)]);
            let program = program.map_err(|why| ConfigurationError::Expression {
                issuer: self.issuer.url.clone(),
                expression: source.clone(),
                why,
            })?;
            Ok((source.clone(), program))
        });
        compiled.collect()
    }

    /// Whether the username comes from the email address, and no expression decides what to do with unverified ones.
    fn relies_on_email(&self, programs: &[(String, Program)]) -> bool {
        let username = &self.claim_mappings.username;
        let Some((_, program)) = programs.iter().find(|(source, _)| *source == username.expression) else {
            return username.claim == "email";
        };
        program.mentions("email") && !programs.iter().any(|(_, program)| program.mentions("email_verified"))
    }
}

impl Mapping {
    fn is_empty(&self) -> bool {
        self.claim.is_empty() && self.expression.is_empty()
    }
}

impl Rule {
    /// The error for a token that fails this rule.
    fn violation(&self) -> IssuerTokenError {
        let message = match (self.message.as_str(), self.claim.as_str()) {
            ("", "") => format!("failed expression: {}", self.expression),
            ("", claim) => format!("claim {claim:?} does not match the required value"),
            (message, _) => message.to_owned(),
        };
        IssuerTokenError::Rule { message }
    }
}

/// Reads a string or an array of strings, skipping empty ones.
fn strings(value: &Value) -> Vec<String> {
    let all = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    all.iter().filter_map(Value::as_str).filter(|text| !text.is_empty()).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use coracle_pki::tokens::{BoundObject, KubernetesClaims, Signer, TokenSpec, Verifier};

    /// A key for tests only.
    const KEY: &str = include_str!("../../../../common/pki/testdata/rsa.pem");

    fn response(url: &str, path: &str, _: &Value) -> Value {
        match path {
            DISCOVERY => json!({"issuer": url, "jwks_uri": format!("{url}/keys")}),
            _ => Verifier::new([KEY], url).unwrap().key_set(),
        }
    }

    fn token(issuer: &str, audience: &str) -> String {
        let spec = TokenSpec {
            kubernetes: KubernetesClaims {
                namespace: "n".into(),
                serviceaccount: BoundObject { name: "ann".into(), uid: "7".into() },
                pod: None,
                node: None,
                secret: None,
            },
            audiences: vec![audience.to_owned()],
            ttl_s: 600,
            id: "x".into(),
        };
        Signer::new(KEY, issuer).unwrap().issue(spec, Timestamp::now().as_second()).unwrap().0
    }

    #[tokio::test]
    async fn maps_claims_to_users_and_groups() {
        let (url, ca_pem) = crate::testing::serve(response).await;
        let text = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthenticationConfiguration", "jwt": [{
            "issuer": {"url": url, "audiences": ["coracle"], "certificateAuthority": ca_pem},
            "claimValidationRules": [{"expression": "claims.exp - claims.iat <= 86400", "message": "too long"}],
            "claimMappings": {"username": {"claim": "sub", "prefix": "oidc:"},
                "groups": {"expression": "['of-' + claims['kubernetes.io'].namespace]"}, "uid": {"claim": "jti"},
                "extra": [{"key": "example.com/name", "valueExpression": "claims['kubernetes.io'].serviceaccount.name"}]},
            "userValidationRules": [{"expression": "!user.username.endsWith(':root')"}],
        }]});
        let issuers = Configuration::parse(&text.to_string()).unwrap().issuers().unwrap();
        let outbound = crate::testing::outbound().await;
        let user = issuers[0].authenticate(&token(&url, "coracle"), &outbound).await.unwrap();
        assert_eq!((user.name.as_str(), user.uid.as_str()), ("oidc:system:serviceaccount:n:ann", "x"));
        assert!(user.in_group("of-n"));
        assert_eq!(user.extra["example.com/name"], ["ann"]);
        assert!(issuers[0].authenticate(&token(&url, "other"), &outbound).await.is_err());
    }

    fn issuer(url: &str, ca_pem: &str, username: &Value) -> Issuer {
        let config = json!({
            "issuer": {"url": url, "audiences": ["coracle"], "certificateAuthority": ca_pem},
            "claimMappings": {"username": username},
        });
        Issuer::new(serde_json::from_value(config).unwrap()).unwrap()
    }

    #[test]
    fn email_usernames_require_a_verified_address() {
        for (username, is_checked) in [
            (json!({"claim": "email"}), true),
            (json!({"expression": "claims.email"}), true),
            (json!({"expression": "'oidc:' + claims['email']"}), true),
            (json!({"expression": "claims.?email.orValue('')"}), true),
            (json!({"claim": "sub"}), false),
            (json!({"expression": "claims.sub"}), false),
            (json!({"expression": "has(claims.email_verified) ? claims.email : claims.sub"}), false),
        ] {
            let issuer = issuer("https://id.test", "", &username);
            let mut claims = json!({"sub": "1", "email": "ann@example.com"});
            assert!(issuer.user_of(&claims).is_ok(), "{username}");
            claims["email_verified"] = json!(true);
            assert!(issuer.user_of(&claims).is_ok(), "{username}");

            for unverified in [json!(false), json!("false"), json!("true"), json!(0), json!(1), json!(null)] {
                claims["email_verified"] = unverified;
                assert_eq!(issuer.user_of(&claims).is_err(), is_checked, "{username} {claims}");
            }
        }
    }

    #[tokio::test]
    async fn token_is_not_rejected_while_the_keys_are_unavailable() {
        let (url, _) = crate::testing::serve(response).await;
        let other_ca = coracle_pki::Pki::load_or_create(None).unwrap();
        let issuer = issuer(&url, other_ca.ca_pem(), &json!({"claim": "sub"}));
        assert_eq!(issuer.server.verification, Verification::Standard);

        let outbound = crate::testing::outbound().await;
        // The second attempt does not fetch the keys.
        for _ in 0..2 {
            let error = issuer.authenticate(&token(&url, "coracle"), &outbound).await.unwrap_err();
            assert!(matches!(error, IssuerTokenError::KeysUnavailable), "{error}");
        }
    }

    #[test]
    fn rejects_invalid_configurations() {
        let with = |jwt: Value| {
            let text = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthenticationConfiguration", "jwt": [jwt]});
            Configuration::parse(&text.to_string()).and_then(Configuration::issuers).map(drop)
        };
        let good = json!({"issuer": {"url": "https://i", "audiences": ["a"]}, "claimMappings": {"username": {"claim": "sub"}}});
        with(good.clone()).unwrap();
        for (pointer, value) in [
            ("/issuer/url", json!("http://i")),
            ("/issuer/audiences", json!([])),
            ("/claimMappings/username", json!({"expression": "claims.("})),
            ("/claimMappings/username", json!({})),
        ] {
            let mut bad = good.clone();
            *bad.pointer_mut(pointer).unwrap() = value;
            assert!(with(bad).is_err(), "{pointer}");
        }
    }
}
