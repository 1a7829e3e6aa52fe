//! List, watch and delete options, validated as in kube-apiserver.

use coracle_api::field::FieldError;
use coracle_api::status::Status;
use coracle_api::{meta, schema};
use coracle_api_semantics::decode;
use serde_json::{Map, Value, json};

use crate::registry::bodies;
use crate::request::{Call, ListOptions, Query};
use crate::resources::failure;
use crate::storage::VersionMatch;
use coracle_api_semantics::paging::Continue;

/// The schema of the options of a deletion.
const DEFINITION: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.DeleteOptions";

/// The delete option that removes a corrupt object (KEP-3926).
pub(super) const IGNORE_READ_ERRORS: &str = "ignoreStoreReadErrorWithClusterBreakingPotential";

/// The `resourceVersionMatch` option and its values.
const MATCH: &str = "resourceVersionMatch";
const EXACT: &str = "Exact";
const NOT_OLDER_THAN: &str = "NotOlderThan";

/// Reads a resourceVersion.
///
/// # Errors
/// 500 without a reason if it is not a number, as in kube-apiserver.
pub(super) fn parse_resource_version(text: &str) -> Result<i64, Status> {
    match text.parse::<u64>() {
        Ok(version) => Ok(i64::try_from(version).unwrap_or(i64::MAX)),
        Err(_) => Err(failure::internal_without_reason(format!(
            "resourceVersion: Invalid value: {text:?}: strconv.ParseUint: parsing {text:?}: invalid syntax"
        ))),
    }
}

fn invalid(kind: &str, errors: Vec<FieldError>) -> Status {
    Status::invalid("meta.k8s.io", kind, "", errors)
}

/// Defaults watch options: an unset or `0` resourceVersion implies `sendInitialEvents`.
pub(super) fn set_watch_defaults(options: &mut ListOptions) {
    let is_explicit = options.send_initial_events.is_some() || options.resource_version_match.is_some();
    if !is_explicit && matches!(options.resource_version.as_deref(), None | Some("0")) {
        options.send_initial_events = Some(true);
        options.resource_version_match = Some(NOT_OLDER_THAN.to_owned());
    }
}

/// Validates the options of a list.
///
/// # Errors
/// 422 naming the invalid options.
pub(super) fn check_list(options: &ListOptions) -> Result<(), Status> {
    let mut errors = Vec::new();
    if let Some(matching) = options.resource_version_match.as_deref() {
        let version = options.resource_version.as_deref();
        if version.is_none() {
            errors.push(match_forbidden("is forbidden unless resourceVersion is provided"));
        }
        if options.continue_token.is_some() {
            errors.push(match_forbidden("is forbidden when continue is provided"));
        }
        if !matches!(matching, EXACT | NOT_OLDER_THAN) {
            errors.push(FieldError::not_supported(MATCH, matching, &[EXACT, NOT_OLDER_THAN, ""]));
        }
        if matching == EXACT && version == Some("0") {
            errors.push(match_forbidden("\"exact\" is forbidden for resourceVersion \"0\""));
        }
    }
    if options.send_initial_events.is_some() {
        errors.push(FieldError::forbidden("sendInitialEvents", "sendInitialEvents is forbidden for list"));
    }
    if errors.is_empty() { Ok(()) } else { Err(invalid("ListOptions", errors)) }
}

/// Validates the options of a watch.
///
/// # Errors
/// 422 naming the invalid options.
pub(super) fn check_watch(options: &ListOptions) -> Result<(), Status> {
    let mut errors = Vec::new();
    let matching = options.resource_version_match.as_deref();
    let initial = options.send_initial_events;
    if initial.is_some() && matching != Some(NOT_OLDER_THAN) {
        let detail = "sendInitialEvents requires setting resourceVersionMatch to NotOlderThan";
        errors.push(FieldError::forbidden(MATCH, detail));
    }
    if let Some(matching) = matching {
        if initial.is_none() {
            errors.push(match_forbidden("is forbidden for watch unless sendInitialEvents is provided"));
        }
        if matching != NOT_OLDER_THAN {
            errors.push(FieldError::not_supported(MATCH, matching, &[NOT_OLDER_THAN]));
        }
        if options.continue_token.is_some() {
            errors.push(match_forbidden("is forbidden when continue is provided"));
        }
    }
    if errors.is_empty() { Ok(()) } else { Err(invalid("ListOptions", errors)) }
}

fn match_forbidden(detail: &str) -> FieldError {
    FieldError::forbidden(MATCH, format!("{MATCH} {detail}"))
}

/// Resolves the revision that a list reads at, and its continue token.
///
/// # Errors
/// 400 for an invalid token or resourceVersion, or if both are set.
pub(super) fn resolve_list_version(
    options: &ListOptions,
) -> Result<(VersionMatch, Option<Continue>), Status> {
    let version = options.resource_version.as_deref().unwrap_or_default();
    if let Some(token) = &options.continue_token {
        let page = Continue::decode(token)?;
        if !version.is_empty() && version != "0" {
            return Err(Status::bad_request(
                "specifying resource version is not allowed when using continue",
            ));
        }
        let at = page.revision.map_or(VersionMatch::MostRecent, VersionMatch::Exact);
        return Ok((at, Some(page)));
    }
    if version.is_empty() {
        return Ok((VersionMatch::MostRecent, None));
    }
    let version = parse_resource_version(version)
        .map_err(|status| Status::bad_request(format!("invalid resource version: {}", status.message)))?;
    let at = match (version, options.resource_version_match.as_deref()) {
        (0, _) => VersionMatch::Any,
        (version, Some(EXACT)) => VersionMatch::Exact(version),
        (version, None) if options.limit > 0 => VersionMatch::Exact(version),
        (version, _) => VersionMatch::NotOlderThan(version),
    };
    Ok((at, None))
}

/// The page size; `None` for no limit. `resourceVersion=0` ignores the limit, like kube-apiserver's watch
/// cache.
pub(super) fn page_size(options: &ListOptions) -> Option<usize> {
    let ignores_limit = options.resource_version.as_deref() == Some("0") && options.continue_token.is_none();
    usize::try_from(options.limit).ok().filter(|limit| *limit > 0 && !ignores_limit)
}

/// What happens to the dependents of a deleted object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Propagation {
    /// They stay, without owner.
    Orphan,
    /// They are deleted after it.
    Background,
    /// They are deleted before it.
    Foreground,
}

/// The options of a deletion.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct DeleteOptions {
    /// `gracePeriodSeconds`.
    pub(super) grace_period_s: Option<i64>,
    /// What happens to dependents; `None`: the kind's default.
    pub(super) propagation: Option<Propagation>,
    /// The deprecated `orphanDependents`.
    pub(super) orphan_dependents: Option<bool>,
    /// The uid that the object must have.
    pub(super) uid: Option<String>,
    /// The resourceVersion that the object must have.
    pub(super) resource_version: Option<String>,
    /// Whether this is a dry run.
    pub(super) dry_run: bool,
    /// [`IGNORE_READ_ERRORS`].
    pub(super) ignore_read_errors: bool,
    /// Skips admission, which has already run on the Eviction.
    pub(super) is_admitted: bool,
    /// Whether this is part of a deletecollection, so the request names no object.
    pub(super) is_collection: bool,
}

impl DeleteOptions {
    /// The options of a call: those in the body when there is one, else those in the query.
    ///
    /// # Errors
    /// 400 if the body is not `DeleteOptions`, or for an invalid number in the query;
    /// 415 for an unsupported media type; 422 for invalid values.
    pub(super) fn from_call(call: &Call) -> Result<Self, Status> {
        if call.body.is_empty() {
            return Self::from_query(&call.info.query);
        }
        let format = bodies::format(call)?;
        let schema = schema::builtin(DEFINITION)
            .ok_or_else(|| Status::internal(format!("schema {DEFINITION} not found")))?;
        let body = decode::options(&call.body, format, schema)
            .map_err(|error| Status::bad_request(error.to_string()))?;
        if !matches!(meta::kind(&body), "" | "DeleteOptions") {
            return Err(Status::bad_request("decoded object cannot be converted to DeleteOptions"));
        }
        Self::from_body(&body)
    }

    fn from_query(query: &Query) -> Result<Self, Status> {
        let options = Self {
            grace_period_s: query.integer("gracePeriodSeconds")?,
            ignore_read_errors: query.flag(IGNORE_READ_ERRORS) == Some(true),
            uid: query.non_empty("uid").map(str::to_owned),
            resource_version: query.non_empty("resourceVersion").map(str::to_owned),
            ..Self::default()
        };
        let dry_run: Vec<&str> = query.all("dryRun").collect();
        options.with_policy(query.get("propagationPolicy"), query.flag("orphanDependents"), &dry_run)
    }

    /// Reads a decoded `DeleteOptions` object, from a delete's body or an Eviction.
    ///
    /// # Errors
    /// 422 for values that are not allowed.
    pub(super) fn from_body(body: &Value) -> Result<Self, Status> {
        let text = |path: &str| body.pointer(path).and_then(Value::as_str);
        let options = Self {
            grace_period_s: body.get("gracePeriodSeconds").and_then(Value::as_i64),
            ignore_read_errors: body.get(IGNORE_READ_ERRORS).and_then(Value::as_bool) == Some(true),
            uid: text("/preconditions/uid").map(str::to_owned),
            resource_version: text("/preconditions/resourceVersion").map(str::to_owned),
            ..Self::default()
        };
        let dry_run = body.get("dryRun").and_then(Value::as_array);
        let dry_run: Vec<&str> = dry_run.into_iter().flatten().filter_map(Value::as_str).collect();
        let orphan = body.get("orphanDependents").and_then(Value::as_bool);
        options.with_policy(text("/propagationPolicy"), orphan, &dry_run)
    }

    /// Rejects [`IGNORE_READ_ERRORS`] in a request that does not support it.
    ///
    /// # Errors
    /// 422 with `detail` if the option is set.
    pub(super) fn reject_ignore_read_errors(&self, detail: &str) -> Result<(), Status> {
        if self.ignore_read_errors {
            return Err(invalid(
                "DeleteOptions",
                vec![FieldError::invalid(IGNORE_READ_ERRORS, true, detail)],
            ));
        }
        Ok(())
    }

    /// Whether `orphanDependents=false` was set. Such a request gets 202 if the deletion is deferred.
    pub(super) fn cascades(&self) -> bool {
        self.orphan_dependents == Some(false)
    }

    /// Serializes the options for admission.
    pub(super) fn to_value(&self) -> Value {
        let policy =
            self.propagation.filter(|_| self.orphan_dependents.is_none()).map(|policy| match policy {
                Propagation::Orphan => "Orphan",
                Propagation::Background => "Background",
                Propagation::Foreground => "Foreground",
            });
        let conditions = [("uid", &self.uid), ("resourceVersion", &self.resource_version)].into_iter();
        let conditions: Map<String, Value> =
            conditions.filter_map(|(key, value)| Some((key.to_owned(), value.as_deref()?.into()))).collect();
        let all = [
            ("gracePeriodSeconds", self.grace_period_s.map(Value::from)),
            ("preconditions", (!conditions.is_empty()).then_some(Value::Object(conditions))),
            ("orphanDependents", self.orphan_dependents.map(Value::from)),
            ("propagationPolicy", policy.map(Value::from)),
            ("dryRun", self.dry_run.then(|| json!(["All"]))),
        ];
        all.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))).collect()
    }

    /// Validates and sets the propagation policy and `dryRun`.
    fn with_policy(
        mut self,
        policy: Option<&str>,
        orphan: Option<bool>,
        dry_run: &[&str],
    ) -> Result<Self, Status> {
        let mut errors = Vec::new();
        if let (Some(policy), Some(_)) = (policy, orphan) {
            errors.push(FieldError::invalid(
                "propagationPolicy",
                policy,
                "orphanDependents and deletionPropagation cannot be both set",
            ));
        }
        self.propagation = match (policy, orphan) {
            (Some("Orphan"), _) | (None, Some(true)) => Some(Propagation::Orphan),
            (Some("Background"), _) | (None, Some(false)) => Some(Propagation::Background),
            (Some("Foreground"), _) => Some(Propagation::Foreground),
            (Some(other), _) => {
                let supported = ["Foreground", "Background", "Orphan", "nil"];
                errors.push(FieldError::not_supported("propagationPolicy", other, &supported));
                None
            }
            (None, None) => None,
        };
        if dry_run.iter().any(|value| *value != "All") {
            errors.push(FieldError::not_supported("dryRun", json!(dry_run), &["All"]));
        }
        if self.ignore_read_errors {
            let conflicts = [
                ("propagationPolicy", policy.is_some()),
                ("orphanDependents", orphan.is_some()),
                ("gracePeriodSeconds", self.grace_period_s.is_some()),
                ("preconditions", self.uid.is_some() || self.resource_version.is_some()),
            ];
            for (field, _) in conflicts.into_iter().filter(|(_, is_set)| *is_set) {
                errors.push(FieldError::invalid(
                    IGNORE_READ_ERRORS,
                    true,
                    format!("cannot be set together with .{field}"),
                ));
            }
        }
        self.orphan_dependents = orphan;
        self.dry_run = !dry_run.is_empty();
        if errors.is_empty() { Ok(self) } else { Err(invalid("DeleteOptions", errors)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::RequestInfo;
    use http::Method;

    fn options(version: &str, matching: &str, limit: i64) -> ListOptions {
        let some = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        ListOptions {
            resource_version: some(version),
            resource_version_match: some(matching),
            limit,
            ..ListOptions::default()
        }
    }

    /// The reason and field of each cause in an error status.
    fn causes<T: std::fmt::Debug>(rejected: Result<T, Status>) -> Vec<String> {
        let status = rejected.unwrap_err();
        assert_eq!(status.code, 422);
        status.details.unwrap().causes.iter().map(|one| format!("{} {}", one.reason, one.field)).collect()
    }

    #[test]
    fn read_consistency_follows_version_match_and_limit() {
        let rows = [
            (options("", "", 0), VersionMatch::MostRecent),
            (options("0", "", 0), VersionMatch::Any),
            (options("5", "", 0), VersionMatch::NotOlderThan(5)),
            (options("5", "", 2), VersionMatch::Exact(5)),
            (options("5", "NotOlderThan", 2), VersionMatch::NotOlderThan(5)),
            (options("5", "Exact", 0), VersionMatch::Exact(5)),
        ];
        for (options, want) in rows {
            assert!(check_list(&options).is_ok());
            assert_eq!(resolve_list_version(&options).unwrap().0, want, "{options:?}");
        }
        assert_eq!(resolve_list_version(&options("1x", "", 0)).unwrap_err().code, 400);
    }

    /// Parses list options from a query string.
    fn parse_query(query: &str) -> ListOptions {
        RequestInfo::parse(&Method::GET, "/api/v1/pods", Some(query)).list_options().unwrap()
    }

    #[test]
    fn rejects_invalid_list_options() {
        let forbidden = "FieldValueForbidden resourceVersionMatch";
        let unknown = "FieldValueNotSupported resourceVersionMatch";
        let rows: [(&str, &[&str]); 5] = [
            ("resourceVersionMatch=Exact", &[forbidden]),
            ("resourceVersionMatch=Exact&resourceVersion=0", &[forbidden]),
            ("resourceVersionMatch=Maybe&resourceVersion=5&continue=x", &[forbidden, unknown]),
            ("sendInitialEvents=false", &["FieldValueForbidden sendInitialEvents"]),
            (
                "sendInitialEvents=true&resourceVersionMatch=Exact",
                &[forbidden, "FieldValueForbidden sendInitialEvents"],
            ),
        ];
        for (query, want) in rows {
            assert_eq!(causes(check_list(&parse_query(query))), want, "{query}");
        }
    }

    #[test]
    fn rejects_invalid_watch_options() {
        let forbidden = "FieldValueForbidden resourceVersionMatch";
        let unknown = "FieldValueNotSupported resourceVersionMatch";
        let rows: [(&str, &[&str]); 6] = [
            ("sendInitialEvents=true", &[forbidden]),
            ("sendInitialEvents=true&resourceVersionMatch=Exact", &[forbidden, unknown]),
            ("sendInitialEvents=true&resourceVersionMatch=NotOlderThan&continue=x", &[forbidden]),
            ("resourceVersionMatch=Exact", &[forbidden, unknown]),
            ("resourceVersionMatch=NotOlderThan&continue=x", &[forbidden, forbidden]),
            ("continue=x", &[forbidden]),
        ];
        for (query, want) in rows {
            let mut options = parse_query(query);
            set_watch_defaults(&mut options);
            assert_eq!(causes(check_watch(&options)), want, "{query}");
        }
    }

    #[test]
    fn watch_without_resource_version_sends_initial_state() {
        let rows = [
            ("", Some(true)),
            ("resourceVersion=0", Some(true)),
            ("resourceVersion=5", None),
            ("resourceVersionMatch=NotOlderThan&sendInitialEvents=false", Some(false)),
        ];
        for (query, want) in rows {
            let mut options = parse_query(query);
            set_watch_defaults(&mut options);
            assert_eq!(options.send_initial_events, want, "{query}");
            assert!(check_watch(&options).is_ok(), "{query}");
        }
    }

    #[test]
    fn list_at_any_resource_version_is_not_paginated() {
        let rows = [
            ("limit=2", Some(2)),
            ("limit=2&resourceVersion=5", Some(2)),
            ("limit=2&resourceVersion=0", None),
            ("limit=2&resourceVersion=0&continue=x", Some(2)),
            ("limit=-2", None),
        ];
        for (query, want) in rows {
            assert_eq!(page_size(&parse_query(query)), want, "{query}");
        }
    }

    #[test]
    fn delete_options_are_read_from_a_body() {
        let read = DeleteOptions::from_body(&json!({"kind": "DeleteOptions", "gracePeriodSeconds": 5,
            "propagationPolicy": "Foreground", "preconditions": {"uid": ""}, "dryRun": ["All"]}))
        .unwrap();
        assert_eq!(read.grace_period_s, Some(5));
        assert_eq!(read.propagation, Some(Propagation::Foreground));
        assert_eq!((read.uid.as_deref(), read.dry_run), (Some(""), true));
    }

    #[test]
    fn preserves_delete_options_as_given() {
        let rows = [
            json!({}),
            json!({"gracePeriodSeconds": 0, "propagationPolicy": "Background"}),
            json!({"orphanDependents": true, "preconditions": {"uid": "u"}, "dryRun": ["All"]}),
        ];
        for given in rows {
            assert_eq!(DeleteOptions::from_body(&given).unwrap().to_value(), given);
        }
    }

    #[test]
    fn delete_options_are_read_from_the_query() {
        let read = |query: &str| DeleteOptions::from_query(&Query::parse(query));
        let some =
            read("uid=u&resourceVersion=5&orphanDependents=false&dryRun=All&preconditions.uid=x").unwrap();
        assert_eq!((some.uid.as_deref(), some.resource_version.as_deref()), (Some("u"), Some("5")));
        assert_eq!((some.propagation, some.cascades()), (Some(Propagation::Background), true));
        assert!(some.dry_run);
        assert_eq!(read("uid=&resourceVersion="), Ok(DeleteOptions::default()));
        let rows: [(&str, &[&str]); 6] = [
            ("dryRun=all", &["FieldValueNotSupported dryRun"]),
            ("dryRun=", &["FieldValueNotSupported dryRun"]),
            ("dryRun=All&dryRun=Some", &["FieldValueNotSupported dryRun"]),
            ("propagationPolicy=", &["FieldValueNotSupported propagationPolicy"]),
            ("propagationPolicy=Orphan&orphanDependents=true", &["FieldValueInvalid propagationPolicy"]),
            (
                "dryRun=x&propagationPolicy=Sideways&orphanDependents=1",
                &[
                    "FieldValueInvalid propagationPolicy",
                    "FieldValueNotSupported propagationPolicy",
                    "FieldValueNotSupported dryRun",
                ],
            ),
        ];
        for (query, want) in rows {
            assert_eq!(causes(read(query)), want, "{query}");
        }
    }
}
