//! The outcomes of orders in `releases/state.json`.
//!
//! The earlier build has `error` and `isRejected` in place of `result` and `message`. Where it is the installed binary,
//! it remains the launcher and the CLI whatever the format of the directory, and drops unknown fields when it writes.

use serde_json::{Map, Value};

/// Completes the outcomes that the earlier build has written.
pub fn after_reading(state: &mut Value) {
    for outcome in outcomes(state).filter(|outcome| !outcome.contains_key("result")) {
        let error = outcome.get("error").and_then(Value::as_str).map(str::to_owned);
        let is_rejected = outcome.get("isRejected").and_then(Value::as_bool) == Some(true);
        let result = match error {
            None => "Done",
            Some(_) if is_rejected => "Rejected",
            Some(_) => "Failed",
        };
        outcome.insert("result".to_owned(), Value::from(result));
        outcome.insert("message".to_owned(), Value::from(error.unwrap_or_default()));
    }
}

/// Adds the fields without which the earlier build takes every outcome for a success.
pub fn before_writing(state: &mut Value) {
    for outcome in outcomes(state) {
        let result = outcome.get("result").and_then(Value::as_str);
        if result == Some("Done") {
            continue;
        }
        let is_rejected = result != Some("Failed");
        let message = outcome.get("message").cloned().unwrap_or_default();
        outcome.insert("error".to_owned(), message);
        outcome.insert("isRejected".to_owned(), Value::Bool(is_rejected));
    }
}

fn outcomes(state: &mut Value) -> impl Iterator<Item = &mut Map<String, Value>> {
    let list = state.get_mut("outcomes").and_then(Value::as_array_mut);
    list.into_iter().flatten().filter_map(Value::as_object_mut)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn outcomes_survive_a_write_by_the_earlier_build() {
        for (result, message, expected) in [
            ("Done", "", "Done"),
            ("Failed", "crashed", "Failed"),
            ("Rejected", "unsigned", "Rejected"),
            ("Postponed", "full", "Rejected"),
        ] {
            let mut state = json!({"outcomes": [{"order": "a", "result": result, "message": message}]});
            before_writing(&mut state);
            after_reading(&mut state);
            let written = &state["outcomes"][0];
            assert_eq!(written["result"], result);

            let kept = json!({"error": written["error"], "isRejected": written["isRejected"]});
            let mut state = json!({"outcomes": [kept]});
            after_reading(&mut state);
            assert_eq!(state["outcomes"][0]["result"], expected);
            assert_eq!(state["outcomes"][0]["message"], message);
        }
    }
}
