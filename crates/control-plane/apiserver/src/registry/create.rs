//! Create: a body becomes a stored object.

use std::collections::HashSet;
use std::sync::Arc;

use coracle_api::meta;
use coracle_api::schema::Schema;
use coracle_api::status::Status;
use coracle_api_semantics::{decode, defaults, kinds};
use serde_json::Value;

use crate::admission::{AdmissionOutput, Attributes, Operation};
use crate::registry::emulation;
use crate::registry::managed_fields::{self, FieldTracking};
use crate::registry::permissions::authorize_fields;
use crate::registry::store_shares::TenantWrite;
use crate::registry::strategy::{ObjectPart, Reservation, WriteRequest};
use crate::registry::write::{Write, WriteOp};
use crate::registry::{Registry, Reply, bodies, custom, metadata, quotas};
use crate::request::Call;
use crate::resources::{InternalObject, ResourceRow, ServedObject, failure};
use crate::storage::{self, Codec as _, Stored, TxnOutcome};

/// Maximum attempts to generate an unused name.
const NAME_ATTEMPTS_MAX: usize = 8;
/// Maximum retries when another server concurrently allocates a Service's IPs or ports, or charges a quota.
const CONFLICT_RETRIES_MAX: usize = 8;

impl Registry {
    /// POST of an object to its collection.
    pub(super) async fn create(&self, row: &Arc<ResourceRow>, call: &Call) -> Result<Reply, Status> {
        let namespace = match (row.resource.is_namespaced(), call.info.namespace.as_deref()) {
            (true, Some(namespace)) => namespace,
            (false, None) => "",
            (true, None) => return Err(Status::method_unknown()),
            (false, Some(_)) => return Err(failure::resource_not_found()),
        };

        let mut decoded = bodies::decode_object(row, call)?;
        // Neither the field manager nor admission sees what the client sent in these fields.
        kinds::clear_system_fields(&mut decoded.value);
        let managers = if self.settings(row).tracks_fields {
            FieldTracking::Track(&call.field_manager)
        } else {
            FieldTracking::Done
        };
        let (body, mut warnings) =
            self.create_object(row, call, namespace, ServedObject(decoded.value), managers).await?;

        let mut all = decoded.warnings;
        all.append(&mut warnings);
        Ok(Reply::object(row, 201, body).with_warnings(all))
    }

    /// Stores a decoded object and returns its JSON and warnings.
    pub(super) async fn create_object(
        &self,
        row: &Arc<ResourceRow>,
        call: &Call,
        namespace: &str,
        mut object: ServedObject,
        managers: FieldTracking<'_>,
    ) -> Result<(bytes::Bytes, Vec<String>), Status> {
        if row.custom.as_ref().is_some_and(|custom| custom.terminating) {
            let message = "create not allowed while custom resource definition is terminating";
            return Err(Status::forbidden(
                &row.resource.group,
                &row.resource.plural,
                meta::name(&object),
                message,
            ));
        }

        bodies::ensure_namespace(&mut object, namespace)?;
        let has_version = !matches!(meta::resource_version(&object), "" | "0");
        let unknown =
            emulation::prune_unknown(row, &mut object, None, emulation::field_validation(row, call))?;

        // There are two separate budgets: `attempts` for generated names that are already in use, and
        // `retries` for conflicts on allocations and quotas.
        let prefix = meta::generate_name(&object).to_owned();
        let generated = meta::name(&object).is_empty() && !prefix.is_empty();
        let mut attempts = if generated { NAME_ATTEMPTS_MAX } else { 1 };
        let strategy = self.strategy(row);
        let may_conflict = strategy.may_conflict() || quotas::has_quotas(self, namespace).await?;
        let mut retries = if may_conflict { CONFLICT_RETRIES_MAX } else { 0 };

        loop {
            // Admission modifies the object, so each round starts again from what the client sent.
            let may_retry = generated || retries > 0;
            let candidate = if may_retry { object.clone() } else { std::mem::take(&mut object) };
            let name = generated.then(|| storage::generated_name(&prefix));
            attempts -= 1;
            let (candidate, warnings, reservation) =
                self.admit_new(row, call, namespace, (candidate, name), managers).await?;
            // Upstream checks this in its storage layer, so errors from admission and validation come first.
            if has_version && !call.dry_run {
                return Err(failure::internal_without_reason(
                    "resourceVersion should not be set on objects to be created",
                ));
            }

            let name = meta::name(&candidate).to_owned();
            match self.store_new(row, call, namespace, candidate, reservation).await? {
                CreateOutcome::Stored(body) => return Ok((body, [unknown, warnings].concat())),
                CreateOutcome::Conflict if retries > 0 => {
                    retries -= 1;
                    // The name was not the problem, so this round does not count as an attempt.
                    attempts += 1;
                }
                CreateOutcome::Conflict => return Err(failure::allocation_conflict()),
                CreateOutcome::AlreadyExists(_) if attempts > 0 => {}
                CreateOutcome::AlreadyExists(existing) => {
                    return Err(already_exists(row, &name, existing.as_ref()));
                }
            }
        }
    }

    /// Defaults, admits and validates a new object, and reserves its allocations. A generated name is passed
    /// separately, so that no manager owns fields derived from it and mutating admission does not see it.
    async fn admit_new(
        &self,
        row: &Arc<ResourceRow>,
        call: &Call,
        namespace: &str,
        (object, generated): (ServedObject, Option<String>),
        managers: FieldTracking<'_>,
    ) -> Result<(InternalObject, Vec<String>, Option<Box<dyn Reservation>>), Status> {
        let schema = row.internal_schema()?;
        let mut object = row.to_internal(object)?;
        // Empty fields only matter in comparisons with a stored object.
        decode::take_empty_fields(&mut object, schema);
        let managers = managed_fields::default_and_track(row, managers, "", None, &mut object)?;

        let given = meta::name(&object).to_owned();
        let prefix = meta::generate_name(&object).to_owned();
        let options = call.write_options();
        let mut attributes = Attributes {
            operation: Operation::Create,
            row,
            subresource: "",
            namespace,
            name: &given,
            generate_name: &prefix,
            user: &call.user,
            dry_run: call.dry_run,
            options: &options,
            managed_fields: &managers,
            old: None,
            output: AdmissionOutput::default(),
        };

        self.0.admission.admit(&attributes, &mut object).await?;
        if attributes.output.has_malformed_metadata() {
            return Err(Status::internal("system metadata was not initialized"));
        }
        if let Some(generated) = generated
            && meta::name(&object).is_empty()
        {
            meta::set(&mut object, "name", generated);
        }
        let name = meta::name(&object).to_owned();
        if given.is_empty() {
            attributes.name = &name;
        }

        bodies::ensure_namespace(&mut object, namespace)?;
        emulation::drop_disabled(row, &mut object, None)?;
        init_server_fields(row, schema, namespace, &mut object);
        let strategy = self.strategy(row);
        strategy.prepare_for_create(&mut object, &call.user);
        let mut warnings = dedup_owner_references(&mut object);

        // Allocation comes first, so that validation sees the assigned IPs and ports. Every early return
        // below drops the reservation, which frees them.
        let reservation = strategy.reserve(self, None, Some(&mut object.0), call.dry_run).await?;
        let mut errors = kinds::validate_create(row.rules, &row.resource, row.release(), &object);
        let patched_managers = attributes.output.managed_fields();
        errors.extend(patched_managers.iter().flat_map(managed_fields::validate));
        let version = self.resources().served_apis().version();
        errors.extend(row.validate_custom(&object, None, false, version, &mut warnings)?);

        let write = WriteRequest {
            row,
            part: ObjectPart::Object,
            verb: call.info.verb,
            user: &call.user,
            namespace,
            new: &object,
            old: None,
        };
        errors = authorize_fields(self, &write, errors).await?;
        if !errors.is_empty() {
            return Err(failure::invalid_object(row, &object, errors));
        }

        // Compute warnings first, so that they cover fields the client omitted.
        let kind_warnings = row.rules.warnings(&object);
        row.rules.finish_create(&mut object);
        row.normalize_numbers(&mut object);
        self.0.admission.validate(&attributes, &object).await?;
        prune_mutated(&attributes, &mut object)?;
        warnings.extend(attributes.output.into_warnings());
        warnings.extend(kind_warnings);
        warnings.extend(strategy.warnings(&object));

        if row.is_custom() {
            // The client's status was dropped; restore its defaults, which every read would show.
            defaults::apply(&mut object, schema);
        }
        managed_fields::put(&mut object, patched_managers.unwrap_or(managers));
        Ok((object, warnings, reservation))
    }

    /// Stores a new object together with its reservation.
    async fn store_new(
        &self,
        row: &Arc<ResourceRow>,
        call: &Call,
        namespace: &str,
        object: InternalObject,
        reservation: Option<Box<dyn Reservation>>,
    ) -> Result<CreateOutcome, Status> {
        // A PUT or PATCH is authorized for one name. If a webhook has changed it, kube-apiserver stores the object under
        // the key of the old name, which here would make it corrupt.
        if let Some(name) = call.info.name.as_deref() {
            bodies::check_name(&object, name)?;
        }
        let key = row.key(namespace, meta::name(&object))?;
        let stored = row.encode(&object)?;
        super::write::check_headroom(&stored, None)?;
        super::write::check_nesting(row, &stored)?;
        let write = TenantWrite { user: &call.user, row, key: &key, bytes: stored.json.len(), old_bytes: 0 };
        self.admit_to_store(write).await?;

        if call.ignores_quota_usage {
            quotas::check_hard_limits(self, row, &object).await?;
        }

        let write = Write { row, key: &key, expected: 0, old: None, op: WriteOp::Put(object, &stored) };
        let found = if call.dry_run {
            // A dry run is prepared too, so that it fails if it would exceed a quota.
            if !call.ignores_quota_usage {
                write.prepare(self, reservation).await?;
            }
            match storage::get(&*self.0.storage.kv, key.bytes()).await? {
                None => return Ok(CreateOutcome::Stored(without_version(&stored))),
                found => found,
            }
        } else {
            let prepared = write.prepare(self, reservation).await?;
            let has_guards = prepared.has_guards();
            match prepared.commit().await? {
                TxnOutcome::Committed(revision) => {
                    return Ok(CreateOutcome::Stored(stored.with_version(revision)));
                }
                // The name is still free, so the comparison that failed was on an allocation or a quota.
                TxnOutcome::Conflict(None) if has_guards => return Ok(CreateOutcome::Conflict),
                TxnOutcome::Conflict(found) => found,
            }
        };

        Ok(CreateOutcome::AlreadyExists(found.and_then(|kv| row.stored.decode(&kv).ok()?.0.value().ok())))
    }
}

/// Resets the fields that a client may not set on create, and fills in those that the server assigns.
fn init_server_fields(row: &ResourceRow, schema: &Schema, namespace: &str, object: &mut Value) {
    emulation::retain_status(row, object, |object| kinds::prepare_create(row.rules, schema, object));
    metadata::init_system_fields(object, namespace, crate::clock::now());
    row.rules.derive_from_identity(object);
    row.rules.emulate_create(object, row.release());
    if row.is_custom() {
        custom::prepare_create(row, object);
    }
}

/// Removes what webhooks have added, but storage does not retain.
///
/// # Errors
/// 500 if a custom resource with malformed metadata must be converted.
pub(super) fn prune_mutated(attributes: &Attributes<'_>, object: &mut Value) -> Result<(), Status> {
    if !attributes.output.is_mutated() {
        return Ok(());
    }
    let row = attributes.row;
    if !row.is_custom() {
        decode::take_empty_fields(object, row.internal_schema()?);
        return Ok(());
    }
    if row.api_version != row.stored.api_version {
        attributes.output.check_stray_metadata(object)?;
    }
    decode::prune(object, row.internal_schema()?);
    Ok(())
}

/// The result of storing a new object.
enum CreateOutcome {
    /// The object was created; this is its JSON.
    Stored(bytes::Bytes),
    /// The name is in use; this is the existing object, if it can be decoded.
    AlreadyExists(Option<Value>),
    /// A concurrent write took one of its IPs or ports, or changed a quota.
    Conflict,
}

/// The JSON of what would be stored: a dry run has no resourceVersion to show.
fn without_version(stored: &Stored) -> bytes::Bytes {
    stored.json.clone()
}

fn already_exists(row: &ResourceRow, name: &str, existing: Option<&Value>) -> Status {
    let mut status = Status::already_exists(&row.resource.group, &row.resource.plural, name);
    if existing.is_some_and(meta::is_deleting) {
        status.message = format!("object is being deleted: {}", status.message);
    }
    status
}

/// Removes duplicate owner references, and returns a warning if there were any.
pub(super) fn dedup_owner_references(object: &mut Value) -> Vec<String> {
    let owners = object.get_mut("metadata").and_then(|metadata| metadata.get_mut("ownerReferences"));
    let Some(owners) = owners.and_then(Value::as_array_mut) else { return Vec::new() };
    let mut seen = HashSet::new();
    let are_new: Vec<bool> = owners.iter().map(move |owner| seen.insert(owner)).collect();
    let repeated = owners.iter().zip(&are_new).filter(|(_, is_new)| !**is_new);
    let repeated: Vec<&str> = repeated.map(|(owner, _)| meta::text(owner, "uid")).collect();
    if repeated.is_empty() {
        return Vec::new();
    }
    let warning = format!(
        ".metadata.ownerReferences contains duplicate entries; API server dedups owner references in 1.20+, and may \
         reject such requests as early as 1.24; please fix your requests; duplicate UID(s) observed: {}",
        repeated.join(", ")
    );
    let mut are_new = are_new.into_iter();
    owners.retain(|_| are_new.next().unwrap_or(true));
    vec![warning]
}

/// The 201 `Status` returned by action subresources such as `binding`.
pub(super) fn created_status() -> Reply {
    let mut status = Status::success(None);
    status.code = 201;
    Reply::status(201, &status)
}
