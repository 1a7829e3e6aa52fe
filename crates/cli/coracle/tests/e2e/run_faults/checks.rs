//! Compares what the clients have observed with the ledger, and with what each server reports after the faults.

use std::collections::HashMap;
use std::time::Instant;

use anyhow::{Context as _, Result, bail, ensure};
use coracle_apps_api::{Output, OutputFile, Run, RunReason, RunState};
use coracle_testkit::eventually;
use serde_json::Value;

use super::client::{OUTPUT_FILE, Record};
use super::plan::Request;
use super::site::Site;
use crate::harness::send_json;

/// The output error of each stored Run, by name.
type StoredErrors = HashMap<String, Option<String>>;

pub(super) async fn check_all(site: &Site, records: &[Record]) -> Result<()> {
    // This includes the runs whose clients got no response.
    let stored = eventually("every stored run to finish", || async {
        let mut stored = StoredErrors::new();
        for run in site.runs().await? {
            ensure!(run.is_finished(), "{run:?}");
            stored.insert(run.metadata.name.unwrap_or_default(), run.status.output.error);
        }
        Ok(stored)
    })
    .await?;

    for record in records {
        check_record(site, record, &stored).await.with_context(|| format!("{record:?}"))?;
    }
    Ok(())
}

async fn check_record(site: &Site, record: &Record, stored: &StoredErrors) -> Result<()> {
    let request = &record.request;
    let executions = site.executions(request.token)?;
    ensure!(executions <= request.style.retries + 1, "the run has executed {executions} times");
    let Some(observed) = &record.result else { return Ok(()) };

    check_outcome(request, observed, executions)?;
    check_streams(request, observed)?;
    check_files(request, observed)?;
    if let Some(streamed) = &record.streamed {
        ensure!(without_output(streamed) == without_output(observed), "the stream has another result");
        check_streams(request, streamed)?;
    }

    let mut copies = Vec::new();
    if let Some(error) = stored.get(&observed.name) {
        let path = format!("{}/{}", request.collection(), observed.name);
        for server in &site.servers {
            copies.extend(eventually("a readable result", || read(server, &path, error.as_deref())).await?);
        }
    }
    let is_retained = Instant::now() < record.retained_until;
    ensure!(copies.len() == site.servers.len() || !is_retained, "the run is lost");
    for copy in &copies {
        ensure!(*copy == copies[0], "the servers disagree: {copies:?}");
        ensure!(is_unchanged(observed, copy, is_retained), "the result has changed to {copy:?}");
        check_streams(request, copy)?;
        check_files(request, copy)?;
    }
    Ok(())
}

/// Reads a run, if it exists. Fails if its output error is not the stored one, because reading the output has failed.
async fn read(server: &kube::Client, path: &str, stored_error: Option<&str>) -> Result<Option<Run>> {
    let (code, body) = send_json(server, "GET", path, &Value::Null).await?;
    if code == 404 {
        return Ok(None);
    }
    ensure!(code == 200, "{code}: {body}");
    let run: Run = serde_json::from_str(&body)?;
    ensure!(run.output.output_error.as_deref() == stored_error, "{body}");
    Ok(Some(run))
}

fn check_outcome(request: &Request, run: &Run, executions: u32) -> Result<()> {
    let attempts_max = request.style.retries + 1;
    ensure!(executions <= run.attempts, "the run has executed {executions} times");
    ensure!(run.attempts <= attempts_max, "too many attempts");
    ensure!((run.state == RunState::Succeeded) == (run.exit_code == Some(0)), "wrong state");

    match run.reason {
        Some(RunReason::Exited) => {
            ensure!(executions > 0, "the run has not executed");
            ensure!(run.exit_code == Some(request.exit_code), "wrong exit code");
            ensure!(request.exit_code == 0 || run.attempts == attempts_max, "a retry is missing");
        }
        Some(RunReason::Interrupted) => ensure!(run.attempts == attempts_max, "a retry is missing"),
        // With retries, an earlier attempt can have executed.
        Some(RunReason::StartFailed) => ensure!(executions < attempts_max, "the run has executed"),
        reason => bail!("no fault explains the reason {reason:?}"),
    }
    Ok(())
}

/// A stream can lack its end only if the run says so, and never has wrong bytes.
fn check_streams(request: &Request, run: &Run) -> Result<()> {
    let streams = [
        ("stdout", &run.output.stdout, request.expected_stdout()),
        ("stderr", &run.output.stderr, format!("{}\n", request.token)),
    ];
    for (name, actual, expected) in streams {
        let actual = actual.as_deref().unwrap_or_default();
        ensure!(expected.starts_with(actual), "wrong {name}: {actual:?}");
        ensure!(actual == expected || !claims_all_output(run), "incomplete {name}: {actual:?}");
    }
    Ok(())
}

fn check_files(request: &Request, run: &Run) -> Result<()> {
    let content = request.token.to_string();
    let file = OutputFile {
        path: OUTPUT_FILE.to_owned(),
        size: u64::try_from(content.len())?,
        content: Some(content),
        content_base64: None,
    };
    let expected = if request.has_files { vec![file] } else { Vec::new() };
    ensure!(run.output.files == expected || !claims_all_output(run), "wrong files: {:?}", run.output.files);
    Ok(())
}

fn claims_all_output(run: &Run) -> bool {
    run.reason == Some(RunReason::Exited) && run.output.output_error.is_none()
}

/// The output may differ in only two cases, each with its own output error: the client's server failed to read it, or a
/// server failed to store it after the client had received it.
fn is_unchanged(observed: &Run, stored: &Run, is_retained: bool) -> bool {
    if observed.output.output_error == stored.output.output_error {
        return observed == stored;
    }
    let is_explained = observed.output.output_error.is_some() || !is_retained;
    is_explained && without_output(observed) == without_output(stored)
}

fn without_output(run: &Run) -> Run {
    Run { output: Output::default(), ..run.clone() }
}
