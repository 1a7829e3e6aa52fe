//! Builds a range response from a scan by applying revision filters, sorting and the limit, in that order, as
//! etcd does. Stateless.

use std::cmp::Ordering;

use super::{
    disk::View,
    record::Head,
    state::{Scan, ScannedKey},
};
use crate::{
    fault::Fault,
    kv::{KeyValue, RangeRequest, RangeResponse, Sort, SortOrder, SortTarget},
};

impl Scan {
    /// Executes a range request. `revision` is the store's current one, for the response header.
    pub(crate) fn into_response(self, request: &RangeRequest, revision: i64) -> Result<RangeResponse, Fault> {
        let limit = if request.limit == 0 { usize::MAX } else { request.limit };
        let mut response = RangeResponse { revision, ..RangeResponse::default() };
        if request.count_only {
            self.run(|_| {
                response.count += 1;
                Ok(())
            })?;
            return Ok(response);
        }
        match request.sort {
            None | Some(Sort { target: SortTarget::Key, order: SortOrder::Ascend }) => {
                self.by_key(request, limit, &mut response)?;
            }
            Some(sort) => self.sorted(request, sort, limit, &mut response)?,
        }
        Ok(response)
    }

    fn by_key(self, request: &RangeRequest, limit: usize, response: &mut RangeResponse) -> Result<(), Fault> {
        let view = self.view();
        self.run(|found| {
            response.count += 1;
            if !in_bounds(request, &found.head) {
                return Ok(());
            }
            if response.kvs.len() < limit {
                response.kvs.push(found.kv(&view, request.keys_only)?);
            } else {
                response.more = true;
            }
            Ok(())
        })
    }

    /// Reads values only for the returned keys, unless sorting by value.
    fn sorted(
        self,
        request: &RangeRequest,
        sort: Sort,
        limit: usize,
        response: &mut RangeResponse,
    ) -> Result<(), Fault> {
        let view = self.view();
        let mut found = Vec::new();
        self.run(|key| {
            response.count += 1;
            if in_bounds(request, &key.head) {
                found.push(key);
            }
            Ok(())
        })?;
        response.more = found.len() > limit;
        if sort.target == SortTarget::Value {
            response.kvs = by_value(found, &view, sort.order, limit, request.keys_only)?;
            return Ok(());
        }
        found.sort_by(|a, b| ordered(sort.order, compare(sort.target, a, b)));
        found.truncate(limit);
        for key in found {
            response.kvs.push(key.kv(&view, request.keys_only)?);
        }
        Ok(())
    }
}

fn by_value(
    found: Vec<ScannedKey>,
    view: &View,
    order: SortOrder,
    limit: usize,
    keys_only: bool,
) -> Result<Vec<KeyValue>, Fault> {
    let mut kvs = found.iter().map(|key| key.kv(view, false)).collect::<Result<Vec<_>, _>>()?;
    kvs.sort_by(|a, b| ordered(order, a.value.cmp(&b.value)));
    kvs.truncate(limit);
    if keys_only {
        kvs.iter_mut().for_each(|kv| kv.value.clear());
    }
    Ok(kvs)
}

fn ordered(order: SortOrder, ordering: Ordering) -> Ordering {
    match order {
        SortOrder::Ascend => ordering,
        SortOrder::Descend => ordering.reverse(),
    }
}

fn compare(target: SortTarget, a: &ScannedKey, b: &ScannedKey) -> Ordering {
    match target {
        SortTarget::Key | SortTarget::Value => a.key.cmp(&b.key),
        SortTarget::Version => a.head.version.cmp(&b.head.version),
        SortTarget::CreateRevision => a.head.create_revision.cmp(&b.head.create_revision),
        SortTarget::ModRevision => a.head.change_id.cmp(&b.head.change_id),
    }
}

fn in_bounds(request: &RangeRequest, head: &Head) -> bool {
    let within =
        |revision: i64, min: i64, max: i64| (min == 0 || revision >= min) && (max == 0 || revision <= max);
    within(head.change_id.revision, request.min_mod_revision, request.max_mod_revision)
        && within(head.create_revision, request.min_create_revision, request.max_create_revision)
}
