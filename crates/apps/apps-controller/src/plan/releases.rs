//! Creates the Release for an App's spec, and deletes the releases and Secrets that are no longer needed.
//!
//! Each release uses immutable copies of its Secrets and ConfigMaps. Pods that read the originals would pick up a bad
//! value whenever they restart, even though the release with that value failed.

use std::collections::BTreeSet;
use std::sync::Arc;

use coracle_apps_types::names::COPY_LABEL;
use coracle_apps_types::validation::validate_for_image;
use coracle_apps_types::{App, AppType, History, Phase, Release, ReleaseSpec, Template, names, reason};
use coracle_hint::Message;
use coracle_objects::action::{Plan, Write};
use coracle_objects::object;
use coracle_objects::pod::health::FailureReason;
use k8s_openapi::api::core::v1::Secret;

use super::changes::Changes;
use super::context::Context;
use super::pods;
use super::snapshot::{Inputs, Problem, SecretData};

/// How long an unused Secret with secret variables is retained, in seconds. The REST API creates it before the spec
/// refers to it.
const UNUSED_VARIABLES_S: i64 = 60;

/// Whether the spec differs from the latest release.
pub(crate) fn needs_release(app: &App, history: &History) -> bool {
    let template = &app.spec.template;
    !template.image.is_empty() && history.latest().is_none_or(|latest| latest.spec.template != *template)
}

/// The release that `template` is a rollback to, and whose copies it reuses. `fromRelease` has no effect after other
/// changes, except for the new revision with which a failed rollback is retried.
pub(crate) fn reusable_release<'a>(template: &Template, history: &'a History) -> Option<&'a Release> {
    let release = history.get(template.from_release?)?;
    let mut template = template.clone();
    if history.latest().is_some_and(|latest| !latest.has_served()) {
        template.revision.clone_from(&release.spec.template.revision);
    }
    release.is_restored_by(&template).then_some(release)
}

/// Takes the next step toward a Release for the spec, if one is needed. Returns what prevents that.
pub(super) fn create(context: &Context<'_>, changes: &mut Changes<'_>) -> Option<Problem> {
    let inputs = match context.snapshot.inputs.as_ref()? {
        Ok(inputs) => inputs,
        Err(problem) => return Some(problem.clone()),
    };
    if let Err(problem) = check(context, inputs) {
        return Some(problem);
    }

    // The garbage collector would delete these too, unless they were orphaned.
    for stale in &context.snapshot.stale_releases {
        changes.write(Write::delete(&**stale));
    }

    let number = context.snapshot.history.latest().map_or(1, |latest| latest.spec.number.saturating_add(1));
    let variables = ensure_copy(context, changes, &format!("{number}-variables"), &inputs.variables);
    let config = ensure_copy(context, changes, &format!("{number}-config"), &inputs.runtime_config);
    let template = &context.app.spec.template;
    let config_maps = match template.secrets.is_empty() {
        true => None,
        false => ensure_copy(context, changes, &format!("{number}-config-maps"), &inputs.config_maps),
    };
    if !changes.writes_kind("Secret") {
        let author = object::annotation(&context.app.metadata, names::AUTHOR).unwrap_or_default();
        let spec = ReleaseSpec {
            app: context.name.to_owned(),
            number,
            template: template.clone(),
            image: inputs.image.clone(),
            traits: inputs.traits,
            variables_copy: variables,
            config_maps_copy: config_maps,
            runtime_config_copy: config,
            description: describe(template, &inputs.image, &context.snapshot.history),
            author: author.to_owned(),
        };
        let metadata = names::owned_metadata(context.app, names::release(context.name, number));
        changes.write(Write::create(&Release { metadata, spec, ..Release::default() }));
    }
    changes.problem(|_| true)
}

fn check(context: &Context<'_>, inputs: &Inputs) -> Result<(), Problem> {
    let spec = &context.app.spec;
    let template = &spec.template;
    if let Some(serving) = context.serving
        && reusable_release(template, &context.snapshot.history).is_none()
    {
        serving
            .check_successor(template, inputs.traits)
            .map_err(|error| Problem::new(reason::INVALID_SETTINGS, error))?;
    }
    validate_for_image(spec, inputs.traits).map_err(|error| Problem::new(reason::INVALID_SETTINGS, error))?;

    let has_trial = !template.is_per_node() && template.type_ != Some(AppType::Job);
    if !has_trial && !pods::is_pinned(&inputs.image) {
        let message = format!("image {} has no digest, which a job or eachNode requires", inputs.image);
        let message =
            Message::new(message).hint("specify the digest, or push the image to the cluster's registry");
        return Err(Problem::new(FailureReason::InvalidImage.as_str(), message));
    }
    Ok(())
}

/// Returns the name of a copy with this data, and creates one if there is none.
fn ensure_copy(
    context: &Context<'_>,
    changes: &mut Changes<'_>,
    suffix: &str,
    data: &SecretData,
) -> Option<String> {
    if data.is_empty() {
        return None;
    }
    let copies =
        || owned_secrets(context).filter(|secret| object::label(&secret.metadata, COPY_LABEL).is_some());
    if let Some(same) = copies().find(|secret| secret.data.as_ref() == Some(data)) {
        return same.metadata.name.clone();
    }

    // The UID distinguishes it from a copy that belongs to an earlier App with the same name.
    let name = format!("{}-{:.8}-{suffix}", context.name, object::uid(&context.app.metadata));
    // The original may have changed before the Release was created.
    changes.remove(copies().find(|secret| object::name(&secret.metadata) == name));
    let mut metadata = names::owned_metadata(context.app, name.clone());
    metadata.labels.get_or_insert_default().insert(COPY_LABEL.to_owned(), "true".to_owned());
    let copy = Secret { metadata, immutable: Some(true), data: Some(data.clone()), ..Secret::default() };
    changes.write(Write::create(&copy));
    Some(name)
}

fn describe(template: &Template, image: &str, history: &History) -> String {
    if let Some(release) = reusable_release(template, history) {
        return format!("Roll back to release {}", release.spec.number);
    }
    let description = match history.serving().or(history.latest()) {
        Some(base) if base.image() != image => "Deploy",
        Some(base) if base.spec.template.secret_variables != template.secret_variables => "Change secrets",
        Some(_) => "Change settings",
        None => "Deploy",
    };
    description.to_owned()
}

/// Records that earlier releases were replaced, and deletes those beyond the retention limits with their Secrets.
pub(super) fn retire_and_prune(context: &Context<'_>, changes: &mut Changes<'_>, plan: &mut Plan) {
    let history = &context.snapshot.history;
    let mut expired: BTreeSet<u32> = history.expired().map(|release| release.spec.number).collect();
    // The next attempt of a run needs the Secrets of its release.
    expired.retain(|number| context.unfinished_runs().all(|run| run.spec.release != Some(*number)));
    let serving = context.serving.map(|release| release.spec.number);
    for release in history.iter().skip(1) {
        if expired.contains(&release.spec.number) {
            changes.remove(Some(release));
            continue;
        }
        let phase = match release.status.phase {
            Phase::Serving if Some(release.spec.number) != serving => Phase::Retired,
            phase if phase.is_in_progress() => Phase::Superseded,
            _ => continue,
        };
        let mut changed = release.clone();
        changed.status.phase = phase;
        changes.write(Write::update_status(&changed));
    }

    let mut used: BTreeSet<&str> = history.iter().flat_map(Release::secret_names).collect();
    used.extend(context.app.spec.template.secret_variables.as_deref());
    for secret in owned_secrets(context).filter(|secret| !used.contains(object::name(&secret.metadata))) {
        if object::label(&secret.metadata, COPY_LABEL).is_some() {
            // The copies for a release that could not be created yet are not unused.
            if context.snapshot.inputs.is_none() {
                changes.remove(Some(secret));
            }
        } else if object::label(&secret.metadata, names::VARIABLES_LABEL).is_some() {
            let created = secret.metadata.creation_timestamp.as_ref().map_or(context.now, |time| time.0);
            let expiry = object::after(created, UNUSED_VARIABLES_S);
            if expiry <= context.now {
                changes.remove(Some(secret));
            } else {
                plan.requeue(expiry);
            }
        }
    }
}

pub(super) fn owned_secrets<'a>(context: &Context<'a>) -> impl Iterator<Item = &'a Secret> {
    let all = context.snapshot.secrets.iter().map(Arc::as_ref);
    all.filter(|secret| context.owns(*secret) && !object::is_deleting(&secret.metadata))
}
