//! What a change comes to: the new object, defaulted, admitted and validated.

use coracle_api::field::{FieldError, FieldErrors};
use coracle_api::meta;
use coracle_api::status::Status;
use coracle_machinery::{defaults, kinds, managed};
use serde_json::Value;

use super::{ExistingObject, ObjectPart, ObjectUpdate, UpdateAction, UpdateTarget};
use crate::admission::{AdmissionOutput, Attributes, Operation};
use crate::registry::fields::{self, Managers};
use crate::registry::rights::Write;
use crate::registry::scale::{scale_of, set_scale};
use crate::registry::services::Reservation;
use crate::registry::{Registry, create, custom, metadata, strategy};
use crate::resources::{InternalObject, Row, failure};

impl Registry {
    /// The new object, admitted and validated.
    pub(super) async fn revise(
        &self,
        target: &UpdateTarget<'_>,
        change: &dyn ObjectUpdate,
        current: &ExistingObject,
    ) -> Result<(UpdateAction, Vec<String>), Status> {
        let (row, old) = (target.row, &current.value);
        let wanted = change.apply(&*row.served_view(old)?)?;
        let (mut new, mut warnings) = (row.to_internal(wanted.object)?, wanted.warnings);
        check_conditions(target, &new, old)?;
        if target.part == ObjectPart::Server {
            metadata::keep(&mut new, old);
            return Ok((outcome(new, current, row, None), warnings));
        }
        let managers = settle(target, &mut new, old)?;
        let namespace = meta::namespace(old);
        let old_scale = (target.part == ObjectPart::Scale).then(|| scale_of(row, old));
        let attributes = Attributes {
            operation: Operation::Update,
            row,
            subresource: target.part.as_str(),
            namespace,
            name: target.key.name(),
            prefix: "",
            user: target.user,
            dry_run: target.dry_run,
            options: target.options,
            // A Scale has none.
            managers: if old_scale.is_some() { &Value::Null } else { &managers },
            old: Some(old_scale.as_ref().unwrap_or(&old.0)),
            notes: AdmissionOutput::default(),
        };
        // Policies and webhooks see and change a Scale as one.
        let mut scale = (target.part == ObjectPart::Scale).then(|| scale_of(row, &new));
        self.0.admission.admit(&attributes, scale.as_mut().unwrap_or(&mut new.0)).await?;
        if let Some(scale) = scale.as_ref().filter(|scale| **scale != scale_of(row, &new)) {
            set_scale(row, &mut new, scale);
        }
        // Not before: who may change the object sees it as it was sent, and has no more say in it.
        metadata::keep(&mut new, old);
        prepare(target, &mut new, old)?;
        let scale = scale.map(|_| scale_of(row, &new));
        warnings.extend(create::repeated_owners(&mut new));
        let strategy = strategy::of(&row.stored).strategy;
        let reservation = if target.part == ObjectPart::Object {
            strategy.reserve(self, Some(&old.0), Some(&mut new.0), target.dry_run).await?
        } else {
            None
        };
        let mut errors = validate(target, &new, old);
        errors.extend(fields::validate(&managers));
        errors.extend(row.value_errors(&new, Some(&old.0), &mut warnings)?);
        let (part, verb, user) = (target.part, target.verb, target.user);
        let write = Write { row, part, verb, user, namespace, new: &new, old: Some(&old.0) };
        errors = self.with_rights(&write, errors).await?;
        if !errors.is_empty() {
            return Err(Status::invalid(&row.stored.group, &row.stored.kind, target.key.name(), errors));
        }
        self.0.admission.validate(&attributes, scale.as_ref().unwrap_or(&new.0)).await?;
        warnings.extend(attributes.notes.into_warnings());
        if target.part == ObjectPart::Object {
            warnings.extend(row.rules.warnings_on_update(&new, old));
            warnings.extend(strategy.warnings(&new));
        }
        if target.part == ObjectPart::Status {
            warnings.extend(row.rules.warnings_on_status(&new));
        }
        fields::put(&mut new, managers);
        Ok((outcome(new, current, row, reservation), warnings))
    }
}

/// The resourceVersion that the new object names must be that of the old one, and so must the uid of an
/// object that is the client's own whole.
fn check_conditions(target: &UpdateTarget<'_>, new: &Value, old: &Value) -> Result<(), Status> {
    let (row, name) = (target.row, target.key.name());
    if target.demand_version {
        let (uid, own) = (meta::uid(new), meta::uid(old));
        if !uid.is_empty() && uid != own {
            return Err(failure::other_uid(row, "", name, uid, own));
        }
    }
    let wanted = version(new)?;
    let (group, plural) = (&*row.resource.group, &*row.resource.plural);
    if wanted == 0
        && target.demand_version
        && (row.is_custom() || !strategy::of(&row.stored).allow_unconditional_update)
    {
        let error = FieldError::invalid("metadata.resourceVersion", 0, "must be specified for an update");
        return Err(Status::invalid(group, plural, name, vec![error]));
    }
    if wanted != 0 && wanted != version(old)? {
        return Err(failure::object_modified(row, name));
    }
    Ok(())
}

/// The version that an object names, 0 for none.
///
/// # Errors
/// What Go has against a text that is no number.
fn version(object: &Value) -> Result<u64, Status> {
    let text = meta::resource_version(object);
    if text.is_empty() {
        return Ok(0);
    }
    let is_number = text.bytes().all(|byte| byte.is_ascii_digit());
    text.parse().ok().filter(|_| is_number).ok_or_else(|| {
        let why = if is_number { "value out of range" } else { "invalid syntax" };
        failure::without_reason(format!("strconv.ParseUint: parsing {text:?}: {why}"))
    })
}

/// Defaults the object and finds out who owns its fields; answers the managers, which are kept
/// apart from now on.
fn settle(
    target: &UpdateTarget<'_>,
    new: &mut InternalObject,
    old: &InternalObject,
) -> Result<Value, Status> {
    let row = target.row;
    defaults::apply(new, row.internal_schema()?);
    row.rules.default(new);
    if let Managers::Track(manager) = target.managers {
        fields::track(row, &fields::writer(row, manager, target.part.as_str()), Some(old), new)?;
    }
    Ok(fields::take(new))
}

/// Takes from the request what its part may change, and leaves the rest as it was.
fn prepare(target: &UpdateTarget<'_>, new: &mut Value, old: &Value) -> Result<(), Status> {
    let row = target.row;
    let schema = row.internal_schema()?;
    match target.part {
        ObjectPart::Object | ObjectPart::Scale if row.is_custom() => {
            defaults::apply(new, schema);
            custom::prepare_update(row, new, old);
        }
        ObjectPart::Object | ObjectPart::Scale => {
            kinds::update(row.rules, schema, new, old);
        }
        ObjectPart::Status if row.is_custom() => {
            custom::prepare_status(new, old);
            defaults::apply(new, schema);
        }
        ObjectPart::Status => kinds::update_status(row.rules, schema, new, old),
        ObjectPart::EphemeralContainers | ObjectPart::Resize => {
            kinds::update_part(row.rules, schema, target.part.as_str(), new, old);
        }
        // Only one kind has each of these.
        ObjectPart::Approval | ObjectPart::Finalize => {}
        ObjectPart::Server => return Ok(()),
    }
    strategy::of(&row.stored).strategy.prepare_for_update(target.part, new, old);
    Ok(())
}

fn validate(target: &UpdateTarget<'_>, new: &Value, old: &Value) -> FieldErrors {
    let (row, resource) = (target.row, &target.row.resource);
    match target.part {
        ObjectPart::Object | ObjectPart::Scale => kinds::validate_update(row.rules, resource, new, old),
        ObjectPart::Status => kinds::validate_status(row.rules, resource, new, old),
        ObjectPart::Approval => {
            let mut errors = kinds::validate_part(row.rules, resource, target.part.as_str(), new, old);
            errors.extend(kinds::validate_approval(new, old));
            errors
        }
        ObjectPart::EphemeralContainers | ObjectPart::Finalize | ObjectPart::Resize => {
            kinds::validate_part(row.rules, resource, target.part.as_str(), new, old)
        }
        ObjectPart::Server => FieldErrors::new(),
    }
}

fn outcome(
    new: InternalObject,
    current: &ExistingObject,
    row: &Row,
    reservation: Option<Reservation>,
) -> UpdateAction {
    if metadata::is_released(&new) && strategy::of(&row.stored).strategy.is_released(&new) {
        UpdateAction::Remove(new)
    } else if row.stored.is_current(&current.body) && managed::same_but_times(&new, &current.value) {
        UpdateAction::Same
    } else {
        UpdateAction::Write(new, reservation)
    }
}
