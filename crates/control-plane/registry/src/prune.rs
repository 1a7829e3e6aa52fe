//! `DELETE /v2/<name>/manifests/<tag>?prune=true`, an extension of the distribution API. It deletes an image that has
//! no other use together with its blobs, without a grace period. With `minAge=SECONDS`, it spares an image
//! that was pushed more recently, since its user may not exist yet.

use std::collections::HashSet;

use coracle_images::Digest;
use coracle_store::{
    Compare, CompareResult, CompareTarget, DeleteRequest, KeyRange, Op, TXN_OPS_MAX, TxnRequest,
};
use http::StatusCode;
use http::request::Parts;

use crate::garbage::references;
use crate::metadata::{decode, link_key, manifest_key, repository_keys, tag_key};
use crate::response::{HandlerResult, RegistryError, empty};
use crate::route::{ManifestReference, Repository};
use crate::service::{Service, now_s};
use crate::uploads::parameter;

impl Service {
    /// 409 if the image has another tag or is part of an index, if it is too recent, or if a push changes the
    /// repository meanwhile.
    pub(crate) async fn prune(&self, repository: &Repository, tag: &str, parts: &Parts) -> HandlerResult {
        let min_age_s: u32 = parameter(parts, "minAge")
            .map_or(Ok(0), |text| text.parse())
            .map_err(|_| RegistryError::bad_request("UNSUPPORTED", "minAge must be a number of seconds"))?;
        let metadata = &self.0.metadata;
        let name = repository.as_str();
        let conflict = |problem| {
            RegistryError::new(
                StatusCode::CONFLICT,
                "DENIED",
                format!("failed to prune {name}:{tag}: {problem}"),
            )
        };
        let [tags, manifests, links] = repository_keys(name);
        let (found, _permit) = metadata.scan(manifests.clone()).await?;
        let (digest, stored) = metadata.manifest(repository, &ManifestReference::Tag(tag.to_owned())).await?;
        if min_age_s > 0 && now_s() < stored.at + i64::from(min_age_s) {
            return Err(conflict("the image was pushed recently"));
        }
        let mut used = HashSet::<Digest>::new();
        for other in found.kvs.iter().filter(|kv| kv.key != manifest_key(name, &digest).as_bytes()) {
            used.extend(references(&decode(other)?));
        }
        let tagged = metadata.tags(repository).await?;
        if used.contains(&digest) || tagged.iter().any(|(other, target)| other != tag && *target == digest) {
            return Err(conflict("another tag or an index refers to the image"));
        }
        let mut keys = vec![tag_key(name, tag), manifest_key(name, &digest)];
        keys.extend(
            references(&stored).iter().filter(|blob| used.insert(**blob)).map(|blob| link_key(name, blob)),
        );
        // Garbage collection deletes the rest.
        keys.truncate(TXN_OPS_MAX);
        let delete =
            |key: String| Op::Delete(DeleteRequest { range: KeyRange::Key(key.into()), prev_kv: false });
        let unchanged = |range| Compare {
            range,
            result: CompareResult::Less,
            target: CompareTarget::ModRevision(found.revision + 1),
        };
        let request = TxnRequest {
            compare: [tags, manifests, links].map(unchanged).into(),
            success: keys.into_iter().map(delete).collect(),
            failure: Vec::new(),
        };
        if !metadata.0.txn(request).await?.succeeded {
            return Err(conflict("the repository has changed"));
        }
        self.note_link_change();
        self.trigger_gc();
        Ok(empty(StatusCode::ACCEPTED, &[]))
    }
}
