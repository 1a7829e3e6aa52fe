//! Resources without storage: access reviews, tokens and logs.
//!
//! They are matched by resource and subresource first; all other requests go to the registry.

mod access_review;
mod fake_log;
mod log;
mod rules_review;
mod self_review;
mod token_request;
mod token_review;

use std::sync::Arc;

use axum::body::Body;
use coracle_api::Gvk;
use coracle_api::meta;
use coracle_api::resource::Resource;
use coracle_api::schema;
use coracle_api::status::Status;
use coracle_api_semantics::decode::{self, Decoded};
use coracle_api_semantics::managed::{self, ResetFields, Writer};
use coracle_api_semantics::{defaults, kinds};
use http::{Response, StatusCode};
use jiff::Timestamp;
use serde_json::Value;

use crate::authentication::Authenticator;
use crate::authorization::Authorizer;
use crate::endpoints::respond;
use crate::registry::{Registry, admit_posted};
use crate::request::{Call, RequestInfo, Verb, body_format};

pub(crate) use log::resolve_container as container_of;

const AUTHENTICATION: &str = "authentication.k8s.io";
const AUTHORIZATION: &str = "authorization.k8s.io";
/// Reviews whose response does not echo the request.
const NON_ECHOING_KINDS: [&str; 2] = ["SelfSubjectReview", "SelfSubjectRulesReview"];

/// A resource or subresource that has its own handler.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum VirtualResource {
    SelfSubjectAccessReview,
    SubjectAccessReview,
    LocalSubjectAccessReview,
    SelfSubjectRulesReview,
    SelfSubjectReview,
    TokenReview,
    TokenRequest,
    PodLog,
}

impl VirtualResource {
    /// The virtual resource that a request targets, if any.
    pub(crate) fn find(info: &RequestInfo) -> Option<Self> {
        let at = (info.group.as_str(), info.plural.as_str(), info.subresource.as_deref());
        let resource = match at {
            (AUTHORIZATION, "selfsubjectaccessreviews", None) => Self::SelfSubjectAccessReview,
            (AUTHORIZATION, "subjectaccessreviews", None) => Self::SubjectAccessReview,
            (AUTHORIZATION, "localsubjectaccessreviews", None) => Self::LocalSubjectAccessReview,
            (AUTHORIZATION, "selfsubjectrulesreviews", None) => Self::SelfSubjectRulesReview,
            (AUTHENTICATION, "selfsubjectreviews", None) => Self::SelfSubjectReview,
            (AUTHENTICATION, "tokenreviews", None) => Self::TokenReview,
            ("", "serviceaccounts", Some("token")) => Self::TokenRequest,
            ("", "pods", Some("log")) => Self::PodLog,
            _ => return None,
        };
        Some(resource)
    }

    /// Whether the response is a stream of bytes instead of an object.
    pub(crate) fn is_byte_stream(self) -> bool {
        self == Self::PodLog
    }
}

/// The handlers of virtual resources.
pub(crate) struct VirtualResources {
    registry: Registry,
    authenticator: Arc<Authenticator>,
    authorizer: Authorizer,
}

impl VirtualResources {
    pub(crate) fn new(registry: Registry, authenticator: Arc<Authenticator>) -> Self {
        let authorizer = registry.authorizer().clone();
        Self { registry, authenticator, authorizer }
    }

    /// Handles a request.
    ///
    /// # Errors
    /// 405 for an unsupported verb, or the handler's error.
    pub(crate) async fn handle(
        &self,
        resource: VirtualResource,
        call: &Call,
    ) -> Result<Response<Body>, Status> {
        let needed = match resource {
            VirtualResource::PodLog => Verb::Get,
            _ => Verb::Create,
        };
        if call.info.verb != needed {
            return Err(Status::method_unknown());
        }
        let mut sent = Decoded { value: Value::Null, warnings: Vec::new() };
        let mut value = match resource {
            VirtualResource::PodLog => return log::stream(&self.registry, &call.info).await,
            VirtualResource::SelfSubjectAccessReview => access_review::review_self(
                &self.authorizer,
                &call.user,
                self.decode_and_admit(call, AUTHORIZATION, "SelfSubjectAccessReview", &mut sent).await?,
            )?,
            VirtualResource::SubjectAccessReview => access_review::review_subject(
                &self.authorizer,
                self.decode_and_admit(call, AUTHORIZATION, "SubjectAccessReview", &mut sent).await?,
            )?,
            VirtualResource::LocalSubjectAccessReview => {
                let kind = "LocalSubjectAccessReview";
                let review = self.decode_and_admit(call, AUTHORIZATION, kind, &mut sent).await?;
                access_review::review_local(
                    &self.authorizer,
                    call.info.namespace.as_deref().unwrap_or_default(),
                    review,
                )?
            }
            VirtualResource::SelfSubjectRulesReview => rules_review::create(
                &self.authorizer,
                &call.user,
                &self.decode_and_admit(call, AUTHORIZATION, "SelfSubjectRulesReview", &mut sent).await?,
            )?,
            VirtualResource::SelfSubjectReview => {
                self.decode_and_admit(call, AUTHENTICATION, "SelfSubjectReview", &mut sent).await?;
                self_review::create(&call.user)
            }
            VirtualResource::TokenReview => {
                let review = self.decode_and_admit(call, AUTHENTICATION, "TokenReview", &mut sent).await?;
                token_review::create(&self.authenticator, review).await?
            }
            VirtualResource::TokenRequest => {
                let request = self.decode_and_admit(call, AUTHENTICATION, "TokenRequest", &mut sent).await?;
                token_request::create(self.authenticator.tokens().signer(), &self.registry, call, &request)
                    .await?
            }
        };
        if value["status"]["allowed"] == false {
            access_review::consult_webhook(&self.authorizer, &call.user, &mut value).await;
        }
        if !NON_ECHOING_KINDS.contains(&meta::kind(&value)) {
            meta::set(&mut value, "managedFields", sent.value["metadata"]["managedFields"].clone());
        }
        let mut response = respond::object(StatusCode::CREATED, &value, call.format);
        respond::add_warning_headers(&mut response, &sent.warnings);
        Ok(response)
    }

    /// Decodes the body as `v1` of `group` and returns it after admission. `sent` receives the object
    /// from before admission and the warnings.
    ///
    /// # Errors
    /// Those of [`decode_body`], 400 for the wrong kind, or an admission rejection.
    async fn decode_and_admit(
        &self,
        call: &Call,
        group: &'static str,
        kind: &'static str,
        sent: &mut Decoded,
    ) -> Result<Value, Status> {
        *sent = decode_body(call, group, kind)?;
        coracle_api_semantics::kinds::clear_system_fields(&mut sent.value);
        let gvk = Gvk::new(group, "v1", kind);
        decode::check_type(&mut sent.value, &gvk)?;
        set_managed_fields(call, &gvk, &mut sent.value);
        let mut object = sent.value.clone();
        sent.warnings.append(&mut admit_posted(&self.registry, call, &mut object).await?);
        Ok(object)
    }
}

/// Adds `managedFields` to a review, as for any created object.
fn set_managed_fields(call: &Call, gvk: &Gvk, review: &mut Value) {
    let Some(schema) = schema::builtin(&Resource::definition_name(&gvk.group, &gvk.version, &gvk.kind))
    else {
        return;
    };
    let mut object = review.clone();
    kinds::rules(&gvk.group, &gvk.kind).default(&mut object);
    // In Go, even an empty review has a status.
    let status =
        if gvk.kind == "TokenReview" { serde_json::json!({"user": {}}) } else { serde_json::json!({}) };
    let empty = serde_json::json!({"status": status});

    let writer = Writer {
        manager: &call.field_manager,
        api_version: &gvk.api_version(),
        subresource: call.info.subresource.as_deref().unwrap_or_default(),
        reset: ResetFields::Except(&[]),
        now: Timestamp::now(),
        release: coracle_api::Version::CURRENT,
    };
    managed::update(Some(&empty), &mut object, schema, &writer);
    managed::parse_fields_v1(&mut object);
    meta::set(review, "managedFields", object["metadata"]["managedFields"].clone());
}

/// Decodes the body as an object of version `v1` of a group.
///
/// # Errors
/// 415 for an unsupported media type, or the decoder's error.
fn decode_body(call: &Call, group: &'static str, kind: &'static str) -> Result<Decoded, Status> {
    let definition = Resource::definition_name(group, "v1", kind);
    let schema = schema::builtin(&definition)
        .ok_or_else(|| Status::internal(format_args!("schema {definition} not found")))?;
    let format = body_format(call.content_type.as_deref())?;
    let mut decoded = decode::object(&call.body, format, schema, call.field_validation)?;
    defaults::apply(&mut decoded.value, schema);
    Ok(decoded)
}
