//! Reads the ingress-nginx annotations of one Ingress, and collects their problems.

use std::collections::BTreeMap;

use coracle_host_ownership::nginx::{PREFIX, annotations, boolean};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// Limits on a value's bytes and a list's items. Every node has a copy per path of the Ingress.
const VALUE_BYTES_MAX: usize = 2048;
const ITEMS_MAX: usize = 64;
/// What [`list`] and [`boolean`] expect.
pub(super) const LIST: &str = "a comma-separated list of at most 64 items";
pub(super) const BOOLEAN: &str = "true or false";

/// Something in an Ingress that does not work as written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// Reason of the event.
    pub reason: &'static str,
    /// Its message.
    pub message: String,
}

/// Consumes annotations one by one, so that those left over are the ones without effect.
pub(super) struct Reader<'a> {
    unread: BTreeMap<&'a str, &'a str>,
    pub(super) problems: Vec<Problem>,
    is_closed: bool,
}

impl<'a> Reader<'a> {
    pub(super) fn new(meta: &'a ObjectMeta) -> Self {
        Self { unread: annotations(meta).collect(), problems: Vec::new(), is_closed: false }
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.unread.contains_key(name)
    }

    /// Whether the Ingress must reject all requests.
    pub(super) fn is_closed(&self) -> bool {
        self.is_closed
    }

    pub(super) fn flag(&mut self, name: &str) -> Option<bool> {
        self.take(name, BOOLEAN, boolean)
    }

    /// Reads an annotation that is ignored if it is invalid.
    pub(super) fn take<T>(
        &mut self,
        name: &str,
        expected: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Option<T> {
        let parsed = checked(self.unread.remove(name)?, expected, parse);
        parsed.map_err(|cause| self.ignore(name, &cause)).ok()
    }

    /// Reads an annotation that closes the Ingress if it is invalid.
    pub(super) fn take_strict<T>(
        &mut self,
        name: &str,
        expected: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Option<T> {
        let parsed = checked(self.unread.remove(name)?, expected, parse);
        parsed.map_err(|cause| self.close_for(name, &cause)).ok()
    }

    /// Reads an annotation of any size.
    pub(super) fn take_text(&mut self, name: &str) -> Option<&'a str> {
        self.unread.remove(name)
    }

    /// Reads all annotations whose name and value match, and returns their names.
    pub(super) fn take_names(&mut self, matches: impl Fn(&str, &str) -> bool) -> Vec<&'a str> {
        self.unread.extract_if(.., |name, value| matches(name, value)).map(|(name, _)| name).collect()
    }

    pub(super) fn ignore(&mut self, name: &str, cause: &str) {
        let message = format!("{PREFIX}{name} is ignored: {cause}");
        self.problems.push(Problem { reason: "InvalidAnnotation", message });
    }

    /// Closes the Ingress because of an invalid annotation.
    pub(super) fn close_for(&mut self, name: &str, cause: &str) {
        self.close("InvalidAccessControl", &format!("invalid {PREFIX}{name}: {cause}"));
    }

    pub(super) fn close(&mut self, reason: &'static str, cause: &str) {
        self.is_closed = true;
        self.problems
            .push(Problem { reason, message: format!("{cause}; all requests are rejected with 503") });
    }

    pub(super) fn finish(mut self) -> Vec<Problem> {
        if !self.unread.is_empty() {
            let names: Vec<&str> = self.unread.into_keys().collect();
            let message = format!("unsupported {PREFIX} annotations have no effect: {}", names.join(", "));
            self.problems.push(Problem { reason: "UnsupportedAnnotation", message });
        }
        self.problems
    }
}

/// Accepts text that is safe in a header or request line: visible ASCII only.
pub(super) fn word(text: &str) -> Option<String> {
    (!text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic())).then(|| text.to_owned())
}

/// Accepts the name of a header, cookie or query parameter.
pub(super) fn token(text: &str) -> Option<String> {
    word(text).filter(|name| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte)))
}

pub(super) fn list(text: &str) -> Option<Vec<String>> {
    let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
    items.map(word).collect::<Option<Vec<_>>>().filter(|items| items.len() <= ITEMS_MAX)
}

fn checked<T>(text: &str, expected: &str, parse: impl FnOnce(&str) -> Option<T>) -> Result<T, String> {
    if text.len() > VALUE_BYTES_MAX {
        return Err(format!("the value exceeds {VALUE_BYTES_MAX} bytes"));
    }
    parse(text).ok_or_else(|| format!("expected {expected}, found {text:?}"))
}
