//! `DELETE /v2/<name>/manifests/<tag>?prune=true`, an extension of the distribution API. It deletes an image that has
//! no other use together with its blobs, without a grace period.

use std::collections::HashSet;

use coracle_images::Digest;
use coracle_store::{
    Compare, CompareResult, CompareTarget, DeleteRequest, KeyRange, Op, TXN_OPS_MAX, TxnRequest,
};
use http::StatusCode;

use crate::garbage::references;
use crate::metadata::{decode, link_key, manifest_key, repository_keys, tag_key};
use crate::response::{HandlerResult, RegistryError, empty};
use crate::route::{ManifestReference, Repository};
use crate::service::Service;

impl Service {
    /// 409 if the image has another tag or is part of an index, or if a push changes the repository meanwhile.
    pub(crate) async fn prune(&self, repository: &Repository, tag: &str) -> HandlerResult {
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
