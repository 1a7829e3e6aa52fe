//! One conversation: its steps, in order.
//!
//! ```json
//! {"do": "POST /api/v1/namespaces/${ns}/configmaps", "headers": {}, "body": {},   or "text": a non-JSON body
//!  "save": {"rv": "/metadata/resourceVersion"},      response fields to reuse as ${rv}
//!  "ignore": ["/status", "/items/*/spec/x"],         left out of the comparison
//!  "only": ["/status/reason"],                       compare only these and the status code
//!  "message_contains": ["field is immutable"],       fragments that the Status message must contain
//!  "retry": 10,                                      retry at least this many times until it matches
//!  "expect": {"code": 201, "body": {}, "warnings": 1}}
//! {"watch": "/api/v1/…", "during": [steps], "count": 3, "expect": {"events": []}}
//! {"sleep": 1.5}
//! ```
//!
//! `${ns}` is a namespace created for the conversation, and `${id}` a unique string for cluster-scoped names.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use http_body_util::BodyExt as _;
use serde_json::{Map, Value, json};

use super::compare::{Variables, differences, normalized, remove, substitute, substitute_text};
use super::server::{ApiResponse, Server};

/// Delay between attempts of a step.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Minimum number of retries for a step that polls, since the recorded counts assume an idle machine.
const RETRIES_MIN: u64 = 120;
/// How long the events of a watch may take after its last step, in seconds.
const EVENTS_WAIT_S: f64 = 120.0;

/// Replays a conversation and returns its differences.
pub(super) async fn replay(server: &Server, file: &Path) -> Result<Vec<String>> {
    let conversation: Value = serde_json::from_slice(&std::fs::read(file)?)?;
    let word: String = random_letters(8);
    let mut variables = Variables::from([
        ("ns".to_owned(), json!(format!("g-{word}"))),
        ("id".to_owned(), json!(format!("x{}", word.chars().rev().collect::<String>()))),
    ]);
    let namespace = substitute_text("${ns}", &variables);
    let body = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}});
    let none = Map::new();
    let created = server.call("POST", "/api/v1/namespaces", &none, Some(body.to_string())).await?;
    ensure!(created.code == 201, "failed to create the namespace: {}", created.body);
    if conversation["needs_service_account"] != false {
        let path = format!("/api/v1/namespaces/{namespace}/serviceaccounts/default");
        for _ in 0..1200 {
            if server.call("GET", &path, &none, None).await?.code == 200 {
                break;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
    let found = run_all(server, steps(&conversation, "steps"), &mut variables, "step ").await;
    for cleanup in steps(&conversation, "cleanup") {
        let (method, path) = request_line(cleanup, &variables)?;
        server.call(&method, &path, &none, None).await?;
    }
    server.call("DELETE", &format!("/api/v1/namespaces/{namespace}"), &none, None).await?;
    found
}

/// Random lower-case letters.
fn random_letters(length: usize) -> String {
    let mut bytes = vec![0; length];
    // A name collision surfaces as a failure to create the namespace.
    let _ = ring::rand::SecureRandom::fill(&ring::rand::SystemRandom::new(), &mut bytes);
    bytes.into_iter().map(|byte| char::from(b'a' + byte % 26)).collect()
}

fn steps<'a>(of: &'a Value, key: &str) -> &'a [Value] {
    of.get(key).and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default()
}

async fn run_all(
    server: &Server,
    steps: &[Value],
    variables: &mut Variables,
    trail: &str,
) -> Result<Vec<String>> {
    let mut found = Vec::new();
    for (at, step) in steps.iter().enumerate() {
        let trail = format!("{trail}{}", at + 1);
        let differing = if let Some(seconds) = step["sleep"].as_f64() {
            tokio::time::sleep(Duration::from_secs_f64(seconds)).await;
            Vec::new()
        } else if step.get("watch").is_some() {
            Box::pin(watch(server, step, variables, &trail)).await?
        } else {
            call(server, step, variables).await?
        };
        let what = step.get("do").or(step.get("watch")).and_then(Value::as_str).unwrap_or_default();
        found.extend(differing.into_iter().map(|why| format!("{trail} {what}: {why}")));
    }
    Ok(found)
}

fn request_line(line: &Value, variables: &Variables) -> Result<(String, String)> {
    let line = substitute_text(line.as_str().context("a step has no request")?, variables);
    let (method, path) = line.split_once(' ').context("a request has no path")?;
    Ok((method.to_owned(), path.to_owned()))
}

fn headers(step: &Value, variables: &Variables) -> Map<String, Value> {
    match substitute(&step["headers"], variables) {
        Value::Object(headers) => headers,
        _ => Map::new(),
    }
}

async fn call(server: &Server, step: &Value, variables: &mut Variables) -> Result<Vec<String>> {
    let (method, path) = request_line(&step["do"], variables)?;
    let headers = headers(step, variables);
    let body = match (step.get("text"), step.get("body")) {
        (Some(text), _) => Some(substitute_text(text.as_str().unwrap_or_default(), variables)),
        (_, Some(body)) => Some(substitute(body, variables).to_string()),
        _ => None,
    };
    let mut tries = step["retry"].as_u64().map_or(0, |retries| retries.max(RETRIES_MIN));
    let (response, mut found) = loop {
        let response = server.call(&method, &path, &headers, body.clone()).await?;
        let mut found = differences(&step["expect"], &comparable(step, &response, variables), "");
        found.extend(missing_fragments(step, &response.body)?);
        if found.is_empty() || tries == 0 {
            break (response, found);
        }
        tries -= 1;
        tokio::time::sleep(RETRY_DELAY).await;
    };
    for (name, pointer) in step["save"].as_object().into_iter().flatten() {
        match response.body.pointer(pointer.as_str().unwrap_or_default()) {
            Some(value) => drop(variables.insert(name.clone(), value.clone())),
            None => found.push(format!("there is no {pointer} to save: {}", response.body)),
        }
    }
    Ok(found)
}

/// Returns a difference for each fragment in `message_contains` that the response's message lacks.
fn missing_fragments(step: &Value, body: &Value) -> Result<Vec<String>> {
    let Some(fragments) = step.get("message_contains") else { return Ok(Vec::new()) };
    let fragments: Vec<String> =
        serde_json::from_value(fragments.clone()).context("message_contains is not a list of strings")?;
    let message = body["message"].as_str().unwrap_or_default();
    let missing = fragments.iter().filter(|fragment| !message.contains(fragment.as_str()));
    Ok(missing.map(|fragment| format!("/body/message: want {fragment:?} in {message:?}")).collect())
}

/// Returns the parts of a response that are compared.
fn comparable(step: &Value, response: &ApiResponse, variables: &Variables) -> Value {
    let mut seen = json!({"code": response.code, "body": comparable_body(step, &response.body, variables)});
    if response.warnings > 0 {
        seen["warnings"] = response.warnings.into();
    }
    seen
}

fn comparable_body(step: &Value, body: &Value, variables: &Variables) -> Value {
    let texts = |key: &str| -> Vec<String> {
        steps(step, key)
            .iter()
            .filter_map(Value::as_str)
            .map(|text| substitute_text(text, variables))
            .collect()
    };
    let mut body = body.clone();
    if step.get("only").is_some() {
        let chosen = texts("only").into_iter().map(|pointer| {
            let value = body.pointer(&pointer).cloned().unwrap_or_else(|| "<absent>".into());
            (pointer, value)
        });
        body = Value::Object(chosen.collect());
    }
    for pointer in texts("ignore") {
        remove(&mut body, &pointer.split('/').skip(1).collect::<Vec<_>>());
    }
    normalized(&body, variables)
}

async fn watch(server: &Server, step: &Value, variables: &mut Variables, trail: &str) -> Result<Vec<String>> {
    let path = substitute_text(step["watch"].as_str().unwrap_or_default(), variables);
    let path = format!("{path}{}watch=true&timeoutSeconds=20", if path.contains('?') { '&' } else { '?' });
    let response = server.send("GET", &path, &headers(step, variables), None).await?;
    if response.status() != 200 {
        return Ok(differences(&step["expect"], &json!({"code": response.status().as_u16()}), ""));
    }
    let count = usize::try_from(step["count"].as_u64().unwrap_or_default())?;
    let mut body = response.into_body();
    let reading = tokio::spawn(async move {
        let mut lines = Vec::new();
        let mut events = Vec::new();
        while let Some(Ok(frame)) = body.frame().await {
            lines.extend_from_slice(&frame.into_data().unwrap_or_default());
            while let Some(end) = lines.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = lines.drain(..=end).collect();
                events.extend(serde_json::from_slice::<Value>(&line));
            }
            if events.len() >= count {
                break;
            }
        }
        events.truncate(count);
        events
    });
    let mut found = run_all(server, steps(step, "during"), variables, &format!("{trail}.")).await?;
    let wait_limit = Duration::from_secs_f64(step["wait"].as_f64().unwrap_or(EVENTS_WAIT_S));
    let events =
        tokio::time::timeout(wait_limit, reading).await.context("the watch returned too few events")??;
    let seen = events.iter().map(
        |event| json!({"type": event["type"], "object": comparable_body(step, &event["object"], variables)}),
    );
    found.extend(differences(&step["expect"]["events"], &seen.collect(), ""));
    Ok(found)
}
