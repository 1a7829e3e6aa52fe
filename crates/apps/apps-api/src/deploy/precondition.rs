//! Evaluates `If-Match` and `If-None-Match` against an App (RFC 9110, section 13.1).

use coracle_api::status::Status;
use coracle_apps_types::App;
use http::header::{IF_MATCH, IF_NONE_MATCH};
use http::{HeaderMap, HeaderName};

use crate::id::AppId;
use crate::reason::PRECONDITION_FAILED;

/// The entity tags of a conditional request. An empty list stands for a missing header.
#[derive(Debug, Default)]
pub(crate) struct Precondition {
    if_match: Vec<String>,
    if_none_match: Vec<String>,
}

impl Precondition {
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        let tags = |name: HeaderName| {
            let mut tags = Vec::new();
            for value in headers.get_all(name) {
                let list = String::from_utf8_lossy(value.as_bytes());
                tags.extend(list.split(',').map(|tag| tag.trim().to_owned()));
            }
            tags
        };
        Self { if_match: tags(IF_MATCH), if_none_match: tags(IF_NONE_MATCH) }
    }

    pub(crate) fn is_set(&self) -> bool {
        !self.if_match.is_empty() || !self.if_none_match.is_empty()
    }

    /// 412 unless the conditions hold for the current App.
    pub(crate) fn check(&self, id: &AppId, app: Option<&App>) -> Result<(), Status> {
        let current = app.map(App::entity_tag);
        let matches = |tag: &str| current.as_ref().is_some_and(|current| tag == "*" || tag == current);
        let is_expected = self.if_match.is_empty() || self.if_match.iter().any(|tag| matches(tag));
        // Only this header compares weak tags.
        let is_excluded = self.if_none_match.iter().any(|tag| matches(tag.trim_start_matches("W/")));
        if is_expected && !is_excluded {
            return Ok(());
        }

        let state = current.map_or_else(|| "does not exist".to_owned(), |tag| format!("has the ETag {tag}"));
        let message = format!("the precondition failed: application {} {state}", id.name);
        Err(Status::failure(412, PRECONDITION_FAILED, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compares_entity_tags() {
        let id = AppId::new("default", "shop").unwrap();
        let mut app = App::default();
        app.metadata.uid = Some("abc".to_owned());
        app.metadata.generation = Some(2);
        for (header, value, exists, expected) in [
            (IF_MATCH, r#""abc-2""#, true, true),
            (IF_MATCH, r#""abc-1", "abc-2""#, true, true),
            (IF_MATCH, r#""abc-1""#, true, false),
            (IF_MATCH, r#"W/"abc-2""#, true, false),
            (IF_MATCH, "", true, false),
            (IF_MATCH, "*", true, true),
            (IF_MATCH, "*", false, false),
            (IF_NONE_MATCH, "*", true, false),
            (IF_NONE_MATCH, "*", false, true),
            (IF_NONE_MATCH, r#"W/"abc-2""#, true, false),
        ] {
            let headers = HeaderMap::from_iter([(header.clone(), value.parse().unwrap())]);
            let result = Precondition::of(&headers).check(&id, exists.then_some(&app));
            assert_eq!(result.is_ok(), expected, "{header}: {value}");
        }
    }
}
