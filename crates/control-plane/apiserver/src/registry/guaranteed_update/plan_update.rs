//! Prepares an update: defaults, admits and validates the new object.

use coracle_api::field::{FieldError, FieldErrors};
use coracle_api::meta;
use coracle_api::status::Status;
use coracle_api_semantics::{decode, defaults, kinds, managed};
use serde_json::Value;

use super::{ExistingObject, ObjectUpdate, UpdateAction, UpdateTarget};
use crate::admission::{AdmissionOutput, Attributes, Operation};
use crate::registry::kind_settings::KindSettings;
use crate::registry::managed_fields;
use crate::registry::permissions::authorize_fields;
use crate::registry::scale_conversion::{scale_of, set_scale};
use crate::registry::strategy::{ObjectPart, Reservation, Strategy, WriteRequest};
use crate::registry::{Registry, bodies, create, custom, emulation, metadata};
use crate::resources::{InternalObject, ResourceRow, failure};

impl Registry {
    /// Computes the new object and returns the storage action, with warnings.
    pub(super) async fn plan_update(
        &self,
        target: &UpdateTarget<'_>,
        update: &dyn ObjectUpdate,
        current: &ExistingObject,
    ) -> Result<(UpdateAction, Vec<String>), Status> {
        let row = target.row;
        let old = &current.value;
        let strategy = self.strategy(row);

        let requested = {
            let served = row.served_view(old)?;
            let mut requested = update.apply(&served)?;
            let validation = target.field_validation;
            requested.warnings.extend(emulation::prune_unknown(
                row,
                &mut requested.object,
                Some(&served),
                validation,
            )?);
            requested
        };
        let mut new = row.to_internal(requested.object)?;
        let mut warnings = requested.warnings;
        let schema = row.internal_schema()?;
        let empty_fields = decode::take_empty_fields(&mut new, schema);
        check_uid(target, &new, old)?;

        // The server's own updates skip field tracking, admission and validation.
        if target.part == ObjectPart::Server {
            check_version(target, self.settings(row), &new, old)?;
            metadata::preserve_system_fields(&mut new, old);
            return Ok((update_action(new, current, strategy, None), warnings));
        }

        let managed_fields = managed_fields::default_and_track(
            row,
            target.tracking,
            target.part.as_str(),
            Some(old),
            &mut new,
        )?;

        let namespace = meta::namespace(old);
        let old_scale = (target.part == ObjectPart::Scale).then(|| scale_of(row, old));
        // Only mutating admission sees the managers of a Scale.
        let mut managed_old_scale = old_scale.clone();
        let scale_managers = managed_old_scale.as_mut().map(|old_scale| {
            meta::set(old_scale, "managedFields", managers_of_scale(row, &old["metadata"]["managedFields"]));
            managers_of_scale(row, &managed_fields)
        });
        let mut attributes = Attributes {
            operation: Operation::Update,
            row,
            subresource: target.part.as_str(),
            namespace,
            name: target.key.name(),
            generate_name: "",
            user: target.user,
            dry_run: target.dry_run,
            options: target.options,
            managed_fields: scale_managers.as_ref().unwrap_or(&managed_fields),
            old: Some(managed_old_scale.as_ref().unwrap_or(&old.0)),
            output: AdmissionOutput::default(),
        };

        // Policies and webhooks see and mutate the Scale, not its parent object.
        let mut scale = (target.part == ObjectPart::Scale).then(|| scale_of(row, &new));
        self.0.admission.admit(&attributes, scale.as_mut().unwrap_or(&mut new.0)).await?;
        if let Some(scale) = &scale {
            attributes.managed_fields = &Value::Null;
            attributes.old = old_scale.as_ref();
            attributes.output.reset_managed_fields();
            if attributes.output.is_mutated() {
                apply_mutated_scale(row, &mut new, scale)?;
            }
        }
        check_version(target, self.settings(row), &new, old)?;
        if attributes.output.is_mutated() {
            check_mutated_identity(target, &mut new, namespace)?;
        } else {
            // A patch would have lost these, because they are not serialized.
            decode::restore_empty_fields(&mut new, &empty_fields);
        }
        let patched_managers = attributes.output.managed_fields();

        // Only now: mutating admission sees the metadata as sent, but cannot override system fields either.
        metadata::preserve_system_fields(&mut new, old);
        prepare_and_drop_disabled(target, strategy, &mut new, old)?;
        let scale = scale.map(|_| scale_of(row, &new));
        warnings.extend(create::dedup_owner_references(&mut new));

        let reservation = if target.part == ObjectPart::Object {
            strategy.reserve(self, Some(&old.0), Some(&mut new.0), target.dry_run).await?
        } else {
            None
        };

        let mut errors = validate(target, &new, old);
        errors.extend(managed_fields::validate(patched_managers.as_ref().unwrap_or(&managed_fields)));
        let version = self.resources().served_apis().version();
        let is_status = target.part == ObjectPart::Status;
        errors.extend(row.validate_custom(&new, Some(&old.0), is_status, version, &mut warnings)?);
        let part = target.part;
        let verb = target.verb;
        let user = target.user;
        let write = WriteRequest { row, part, verb, user, namespace, new: &new, old: Some(&old.0) };
        errors = authorize_fields(self, &write, errors).await?;
        if !errors.is_empty() {
            return Err(failure::invalid_object(row, &new, errors));
        }

        if !empty_fields.is_empty() {
            decode::take_empty_fields(&mut new, schema);
        }
        row.normalize_numbers(&mut new);
        self.0.admission.validate(&attributes, scale.as_ref().unwrap_or(&new.0)).await?;
        create::prune_mutated(&attributes, &mut new)?;
        warnings.extend(attributes.output.into_warnings());
        if target.part == ObjectPart::Object {
            warnings.extend(row.rules.warnings_on_update(&new, old));
            warnings.extend(strategy.warnings(&new));
        }
        if target.part == ObjectPart::Status {
            warnings.extend(row.rules.warnings_on_status(&new));
        }

        managed_fields::put(&mut new, patched_managers.unwrap_or(managed_fields));
        Ok((update_action(new, current, strategy, reservation), warnings))
    }
}

/// Returns the `managedFields` of a Scale: the managers of its parent's replicas. `null` if there are none.
fn managers_of_scale(row: &ResourceRow, parent_managers: &Value) -> Value {
    let paths = row.custom.as_ref().and_then(|custom| custom.scale.as_ref());
    let pointer: String = match paths {
        Some(paths) => paths.spec_replicas.iter().map(|name| format!("/f:{name}")).collect(),
        None => "/f:spec/f:replicas".to_owned(),
    };
    let mut parent = serde_json::json!({"metadata": {"managedFields": parent_managers}});
    coracle_api_semantics::managed::parse_fields_v1(&mut parent);

    let Value::Array(mut managers) = parent["metadata"]["managedFields"].take() else { return Value::Null };
    managers.retain(|manager| manager["fieldsV1"].pointer(&pointer).is_some());
    for manager in &mut managers {
        manager["apiVersion"] = "autoscaling/v1".into();
        manager["fieldsV1"] = serde_json::json!({"f:spec": {"f:replicas": {}}});
    }
    if managers.is_empty() { Value::Null } else { managers.into() }
}

/// Copies a Scale that admission has mutated to its parent.
fn apply_mutated_scale(row: &ResourceRow, parent: &mut Value, scale: &Value) -> Result<(), Status> {
    if !row.is_custom() {
        let mut errors = kinds::validate_scale_metadata(scale);
        errors.extend(kinds::validate_scale(scale));
        if !errors.is_empty() {
            return Err(Status::invalid("autoscaling", "Scale", meta::name(parent), errors));
        }
        let uid = meta::uid(scale);
        if !uid.is_empty() && uid != meta::uid(parent) {
            return Err(failure::uid_mismatch(row, "/scale", meta::name(parent), uid, meta::uid(parent)));
        }
    }
    set_scale(row, parent, scale);
    meta::set(parent, "resourceVersion", scale["metadata"]["resourceVersion"].clone());
    Ok(())
}

/// Rejects an object that admission has moved to another namespace, or whose name it has removed.
fn check_mutated_identity(target: &UpdateTarget<'_>, new: &mut Value, namespace: &str) -> Result<(), Status> {
    let row = target.row;
    bodies::ensure_namespace(new, namespace)?;
    let restores_metadata = row.is_custom() && target.part == ObjectPart::Status;
    if meta::name(new).is_empty() && !restores_metadata {
        let errors = vec![
            FieldError::required("metadata.name", "name or generateName is required"),
            FieldError::invalid("metadata.name", "", "field is immutable"),
        ];
        return Err(Status::invalid(&row.stored.group, &row.stored.kind, "", errors));
    }
    Ok(())
}

/// Checks the UID of an object that replaces the old one.
fn check_uid(target: &UpdateTarget<'_>, new: &Value, old: &Value) -> Result<(), Status> {
    let uid = meta::uid(new);
    let own = meta::uid(old);
    if target.is_replace && !uid.is_empty() && uid != own {
        return Err(failure::stored_uid_mismatch(target.row, target.key, target.dry_run, uid, own));
    }
    Ok(())
}

/// Checks the new object's resourceVersion against the old one.
fn check_version(
    target: &UpdateTarget<'_>,
    settings: &KindSettings,
    new: &Value,
    old: &Value,
) -> Result<(), Status> {
    let row = target.row;
    let name = target.key.name();
    let requested = parse_resource_version(new)?;
    let group = &*row.resource.group;
    let plural = &*row.resource.plural;
    let is_required = match target.part {
        ObjectPart::Scale | ObjectPart::Server => target.is_replace,
        _ => true,
    };
    if requested == 0 && is_required && (row.is_custom() || !settings.allow_unconditional_update) {
        let error = FieldError::invalid("metadata.resourceVersion", 0, "must be specified for an update");
        return Err(Status::invalid(group, plural, name, vec![error]));
    }
    if requested != 0 && requested != parse_resource_version(old)? {
        return Err(failure::object_modified(row, name));
    }
    Ok(())
}

/// Parses an object's resourceVersion; 0 if unset.
///
/// # Errors
/// Go's `ParseUint` message if it is invalid.
fn parse_resource_version(object: &Value) -> Result<u64, Status> {
    let text = meta::resource_version(object);
    if text.is_empty() {
        return Ok(0);
    }

    // Rust's parser accepts a leading `+`, but Go's `ParseUint` does not.
    let is_number = text.bytes().all(|byte| byte.is_ascii_digit());
    if is_number && let Ok(version) = text.parse::<u64>() {
        return Ok(version);
    }

    let reason = if is_number { "value out of range" } else { "invalid syntax" };
    Err(failure::internal_without_reason(format!("strconv.ParseUint: parsing {text:?}: {reason}")))
}

fn prepare_and_drop_disabled(
    target: &UpdateTarget<'_>,
    strategy: &dyn Strategy,
    new: &mut Value,
    old: &Value,
) -> Result<(), Status> {
    // The generation of a ResourceSlice also counts changes that are then dropped.
    if target.row.is("resource.k8s.io", "resourceslices") {
        prepare(target, strategy, new, old)?;
        return emulation::drop_disabled(target.row, new, Some(old));
    }
    emulation::drop_disabled(target.row, new, Some(old))?;
    prepare(target, strategy, new, old)
}

/// Resets the fields that the targeted subresource may not change (upstream's `PrepareForUpdate`).
fn prepare(
    target: &UpdateTarget<'_>,
    strategy: &dyn Strategy,
    new: &mut Value,
    old: &Value,
) -> Result<(), Status> {
    let row = target.row;
    let schema = row.internal_schema()?;
    match target.part {
        ObjectPart::Object | ObjectPart::Scale if row.is_custom() => {
            defaults::apply(new, schema);
            custom::prepare_update(row, new, old);
        }
        ObjectPart::Object | ObjectPart::Scale => {
            emulation::retain_status(row, new, |new| kinds::prepare_update(row.rules, schema, new, old));
        }
        ObjectPart::Status if row.is_custom() => {
            custom::prepare_status(new, old);
            defaults::apply(new, schema);
        }
        ObjectPart::Status => kinds::prepare_status(row.rules, schema, new, old),
        ObjectPart::Subresource(name) => kinds::prepare_subresource(row.rules, schema, name, new, old),
        ObjectPart::Server => return Ok(()),
    }
    strategy.prepare_for_update(target.part, new, old);
    Ok(())
}

fn validate(target: &UpdateTarget<'_>, new: &Value, old: &Value) -> FieldErrors {
    let row = target.row;
    let resource = &target.row.resource;
    match target.part {
        ObjectPart::Object | ObjectPart::Scale => {
            kinds::validate_update(row.rules, resource, row.release(), new, old)
        }
        ObjectPart::Status => kinds::validate_status(row.rules, resource, row.release(), new, old),
        ObjectPart::Subresource(name) => {
            kinds::validate_subresource(row.rules, resource, row.release(), name, new, old)
        }
        ObjectPart::Server => FieldErrors::new(),
    }
}

fn update_action(
    new: InternalObject,
    current: &ExistingObject,
    strategy: &dyn Strategy,
    reservation: Option<Box<dyn Reservation>>,
) -> UpdateAction {
    if metadata::is_finalized(&new) && strategy.is_finalized(&new) {
        UpdateAction::Remove(new)
    } else if !current.is_stale && managed::equal_ignoring_times(&new, &current.value) {
        UpdateAction::Unchanged
    } else {
        UpdateAction::Write(new, reservation)
    }
}
