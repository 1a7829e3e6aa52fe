//! Update (PUT): replaces the stored object.

use std::sync::Arc;

use coracle_api::meta;
use coracle_api::status::Status;
use serde_json::Value;

use crate::registry::guaranteed_update::{ObjectUpdate, UpdateTarget, UpdatedObject};
use crate::registry::read::{namespace_of, object_key};
use crate::registry::strategy::ObjectPart;
use crate::registry::{Registry, Reply, bodies};
use crate::request::Call;
use crate::resources::{ResourceRow, ServedObject, failure};

/// Replaces the stored object with the request body.
struct Replace(Value);

impl ObjectUpdate for Replace {
    fn apply(&self, _: &Value) -> Result<UpdatedObject, Status> {
        Ok(self.0.clone().into())
    }
}

impl Registry {
    /// PUT of an object.
    pub(super) async fn update(
        &self,
        row: &Arc<ResourceRow>,
        call: &Call,
        part: ObjectPart,
    ) -> Result<Reply, Status> {
        let key = object_key(row, call)?;
        let decoded = bodies::decode_object(row, call)?;
        let mut object = decoded.value;
        let namespace = namespace_of(row, call).unwrap_or_default();
        bodies::ensure_namespace(&mut object, namespace)?;
        bodies::check_name(&object, key.name())?;
        let options = call.write_options();
        let target =
            UpdateTarget { is_replace: true, ..UpdateTarget::from_call(row, &key, part, call, &options) };
        let replace = Replace(object);
        match self.guaranteed_update(&target, &replace).await {
            Ok(updated) => {
                let mut warnings = decoded.warnings;
                warnings.extend(updated.warnings);
                Ok(Reply::object(row, 200, updated.body).with_warnings(warnings))
            }
            // A UID in the body is a precondition, which a missing object fails.
            Err(status) if status.code == 404 && !meta::uid(&replace.0).is_empty() => {
                Err(failure::stored_uid_mismatch(row, &key, call.dry_run, meta::uid(&replace.0), ""))
            }
            Err(status)
                if status.code == 404
                    && part == ObjectPart::Object
                    && self.settings(row).allow_create_on_update =>
            {
                call.authorize_create()?;
                let mut object = replace.0;
                meta::set(&mut object, "resourceVersion", Value::Null);
                let (body, warnings) =
                    self.create_object(row, call, namespace, ServedObject(object), target.tracking).await?;
                let reply = Reply::object(row, 201, body);
                Ok(reply.with_warnings(decoded.warnings).with_warnings(warnings))
            }
            Err(status) => Err(status),
        }
    }
}
