//! What `authorizer` answers in expressions: the same as requests are told.
//!
//! An expression runs in one go and cannot wait. What only the webhook may allow is refused for the time
//! being and kept as a question; once [`CelAuthorizer::query_webhook`] has its answer, the expression runs again and is told.

use std::borrow::Cow;
use std::collections::HashMap;

use coracle_api::user::UserInfo;
use coracle_machinery::cel::{Authority, Decision, Question};
use coracle_plan::rbac::{Attributes, Target};
use parking_lot::Mutex;

use crate::authorization::{Authorizer, Opinion, Selection};

/// What the user of a request, or a ServiceAccount, may do.
pub(super) struct CelAuthorizer {
    authorizer: Authorizer,
    user: UserInfo,
    decisions: Mutex<WebhookDecisions>,
}

/// The authorization webhook's decisions so far, and the next one that is needed.
#[derive(Default)]
struct WebhookDecisions {
    answers: HashMap<Question, Decision>,
    next: Option<Question>,
}

impl CelAuthorizer {
    pub(super) fn new(authorizer: Authorizer, user: UserInfo) -> Self {
        Self { authorizer, user, decisions: Mutex::default() }
    }

    /// The first question of the last evaluation that is for the webhook and that it was not asked.
    pub(super) fn unanswered(&self) -> Option<Question> {
        self.decisions.lock().next.take()
    }

    /// Has the webhook answer.
    pub(super) async fn query_webhook(&self, question: Question) {
        let Some(reviewer) = self.authorizer.reviewer() else { return };
        let who = self.subject(&question);
        // Expressions name no version.
        let answer = reviewer.authorize(&who, &attributes(&who, &question), selection(&question), "*").await;
        let answer = match answer {
            Ok(opinion) => {
                Decision { is_allowed: opinion.is_allowed, reason: opinion.reason, ..Decision::default() }
            }
            Err(error) => Decision { error: error.to_string(), ..Decision::default() },
        };
        self.decisions.lock().answers.insert(question, answer);
    }

    /// Who is asked about.
    fn subject(&self, question: &Question) -> Cow<'_, UserInfo> {
        let Some((namespace, name)) = &question.service_account else { return Cow::Borrowed(&self.user) };
        let groups = ["system:serviceaccounts".to_owned(), format!("system:serviceaccounts:{namespace}")];
        Cow::Owned(UserInfo::new(format!("system:serviceaccount:{namespace}:{name}"), groups))
    }
}

impl Authority for CelAuthorizer {
    fn decide(&self, question: &Question) -> Decision {
        let who = self.subject(question);
        let Opinion { is_allowed, reason } =
            self.authorizer.explain(&attributes(&who, question), selection(question));
        let mut decision = Decision { is_allowed, reason, error: String::new() };
        if is_allowed || self.authorizer.reviewer().is_none() {
            return decision;
        }
        let mut decisions = self.decisions.lock();
        match decisions.answers.get(question).cloned() {
            Some(answer) if answer.is_allowed => return answer,
            Some(answer) => {
                let reasons = [decision.reason, answer.reason];
                let given: Vec<String> = reasons.into_iter().filter(|reason| !reason.is_empty()).collect();
                (decision.reason, decision.error) = (given.join("\n"), answer.error);
            }
            None => {
                decisions.next.get_or_insert_with(|| question.clone());
            }
        }
        decision
    }
}

fn selection(question: &Question) -> Selection<'_> {
    Selection { fields: &question.field_selector, labels: &question.label_selector }
}

fn attributes<'a>(who: &'a UserInfo, question: &'a Question) -> Attributes<'a> {
    fn given(text: &str) -> Option<&str> {
        Some(text).filter(|text| !text.is_empty())
    }
    let target = match &question.path {
        Some(path) => Target::Path(path),
        None => Target::Resource {
            group: &question.group,
            plural: &question.resource,
            subresource: given(&question.subresource),
            namespace: given(&question.namespace),
            name: given(&question.name),
        },
    };
    Attributes { user: &who.name, groups: &who.groups, verb: &question.verb, target }
}

#[cfg(test)]
mod tests {
    use super::*;
    use coracle_plan::rbac::{Index, Rule};

    #[test]
    fn what_is_a_nodes_own_is_so_in_expressions_too() {
        let pods = Rule {
            verbs: vec!["list".into()],
            api_groups: vec![String::new()],
            resources: vec!["pods".into()],
            ..Rule::default()
        };
        let mut index = Index::new();
        index.set_role(None, "system:node", vec![pods]);
        let cel_authorizer =
            CelAuthorizer::new(Authorizer::with(index), UserInfo::new("system:node:a", ["system:nodes"]));
        let list = |selector: &str| {
            let question = Question { resource: "pods".into(), verb: "list".into(), ..Question::default() };
            cel_authorizer.decide(&Question { field_selector: selector.into(), ..question })
        };
        assert!(list("spec.nodeName=a").is_allowed);
        let refused = list("spec.nodeName=b");
        assert_eq!(refused.reason, "can only list/watch pods with spec.nodeName field selector");
        assert!(!refused.is_allowed && cel_authorizer.unanswered().is_none());
    }
}
