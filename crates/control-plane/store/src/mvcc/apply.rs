//! Applies commands to the state. Deterministic: members that apply the same commands in the same order get
//! the same state, revisions included.
//!
//! Comparisons and validation run before the first change, so a rejected transaction has no effect.

use std::{cmp::Ordering, sync::Arc};

use bytes::Bytes;

use super::{
    record::{ChangeId, Head, Record},
    state::{GrantedLease, Scan, State},
};
use crate::{
    check,
    command::{AlarmKind, Command, Reply},
    fault::Fault,
    kv::{
        Compare, CompareResult, CompareTarget, DeleteRequest, Error, KeyRange, KeyValue, Lease, Op,
        OpResponse, PutRequest, RangeRequest, RangeResponse, TxnRequest, TxnResponse,
    },
    lessor::{LeaseEffect, LeaseTtl},
};

/// A command's side effects, for the watchers and the lessor.
#[derive(Default)]
pub(crate) struct Effects {
    /// Changes of keys, all of one revision.
    pub(crate) changes: Vec<Arc<Record>>,
    /// Leases that were granted or revoked.
    pub(crate) leases: Vec<LeaseEffect>,
}

/// Applies the command at log index `index`.
pub(crate) fn apply(state: &mut State, index: u64, command: &Command) -> Result<(Reply, Effects), Fault> {
    let mut effects = Effects::default();
    let reply = match command {
        Command::Txn(txn) => Reply::Txn(apply_txn(state, txn, &mut effects)?),
        Command::LeaseGrant { id, ttl_s } => Reply::Lease(grant(state, index, *id, *ttl_s, &mut effects)),
        Command::LeaseRevoke { id } => Reply::Done(revoke(state, *id, &mut effects)?),
        Command::LeaseCheckpoint { remaining } => {
            for (id, remaining_s) in remaining {
                if let Some(lease) = state.leases.get_mut(id) {
                    lease.ttl.remaining_s = *remaining_s;
                    state.active.set_lease(*id, Some(lease.ttl));
                }
            }
            Reply::Done(Ok(()))
        }
        Command::Compact { revision } => Reply::Done(compact(state, *revision)),
        Command::Alarm { member, kind, raised } => {
            match raised {
                true => state.meta.alarms.insert((*member, *kind)),
                false => state.meta.alarms.remove(&(*member, *kind)),
            };
            Reply::Done(Ok(()))
        }
    };
    Ok((reply, effects))
}

/// Fails if an alarm is active. Deletes and compactions skip this check, since they free space.
fn check_alarms(state: &State) -> Result<(), Error> {
    match state.meta.alarms.iter().map(|(_, kind)| kind).max() {
        None => Ok(()),
        Some(AlarmKind::NoSpace) => Err(Error::NoSpace),
        Some(AlarmKind::Corrupt) => Err(Error::Corrupt),
    }
}

fn compact(state: &mut State, revision: i64) -> Result<(), Error> {
    let compact_revision = state.meta.compact_revision;
    if revision <= compact_revision {
        return Err(Error::Compacted { compact_revision });
    }
    if revision > state.meta.revision {
        return Err(Error::FutureRevision);
    }
    state.meta.compact_revision = revision;
    Ok(())
}

fn grant(state: &mut State, index: u64, id: i64, ttl_s: i64, effects: &mut Effects) -> Result<Lease, Error> {
    check_alarms(state)?;
    if id != 0 && state.leases.contains_key(&id) {
        return Err(Error::LeaseExists);
    }
    let id = if id == 0 { choose_lease_id(state, index) } else { id };
    let ttl = LeaseTtl { ttl_s, remaining_s: 0 };
    state.leases.insert(id, GrantedLease { ttl, keys: Default::default() });
    state.active.set_lease(id, Some(ttl));
    effects.leases.push(LeaseEffect::Granted { id, ttl_s });
    Ok(Lease { id, ttl_s })
}

/// Derives an unused lease id from the log index, so that it is deterministic and not repeated. It is hashed
/// to avoid collisions with client-chosen ids.
fn choose_lease_id(state: &State, index: u64) -> i64 {
    let mut n = index;
    loop {
        // The finalizer of splitmix64.
        n = n.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut id = n;
        id = (id ^ (id >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        id = (id ^ (id >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        let id = ((id ^ (id >> 31)) >> 1) as i64;
        if id != 0 && !state.leases.contains_key(&id) {
            return id;
        }
    }
}

fn revoke(state: &mut State, id: i64, effects: &mut Effects) -> Result<Result<(), Error>, Fault> {
    let Some(lease) = state.leases.remove(&id) else { return Ok(Err(Error::LeaseNotFound)) };
    state.active.set_lease(id, None);
    effects.leases.push(LeaseEffect::Revoked { id });
    let mut writer = Writer::new(state);
    for key in lease.keys {
        writer.state.active.set_lease_key(id, key.clone(), false);
        if let Some(head) = writer.state.head(&key)?.filter(Head::is_live) {
            writer.delete_key(key, head);
        }
    }
    effects.changes = writer.finish();
    Ok(Ok(()))
}

fn apply_txn(
    state: &mut State,
    txn: &TxnRequest,
    effects: &mut Effects,
) -> Result<Result<TxnResponse, Error>, Fault> {
    if let Err(error) = check_alarms(state)
        && check::has_puts(txn)
    {
        return Ok(Err(error));
    }
    let mut branches = Vec::new();
    choose_branches(state, txn, &mut branches)?;
    if let Err(error) = check_txn(state, txn, &mut branches.iter())? {
        return Ok(Err(error));
    }
    let mut writer = Writer::new(state);
    let mut response = writer.txn(txn, &mut branches.iter())?;
    effects.changes = writer.finish();
    response.revision = state.meta.revision;
    Ok(Ok(response))
}

/// A read-only transaction, prepared under the state lock. The scans may be slow, so
/// [`execute`](Self::execute) runs them without the lock.
pub(crate) struct ReadTxn<'t> {
    revision: i64,
    succeeded: bool,
    reads: Vec<Read<'t>>,
}

enum Read<'t> {
    Range(Scan, &'t RangeRequest),
    Txn(ReadTxn<'t>),
}

/// Prepares a read-only transaction.
pub(crate) fn read_txn<'t>(state: &State, txn: &'t TxnRequest) -> Result<Result<ReadTxn<'t>, Error>, Fault> {
    let mut branches = Vec::new();
    choose_branches(state, txn, &mut branches)?;
    read_branch(state, txn, &mut branches.iter())
}

fn read_branch<'t, 'a>(
    state: &State,
    txn: &'t TxnRequest,
    branches: &mut impl Iterator<Item = &'a bool>,
) -> Result<Result<ReadTxn<'t>, Error>, Fault> {
    let (succeeded, ops) = branch(txn, branches);
    let mut reads = Vec::with_capacity(ops.len());
    for op in ops {
        let read = match op {
            Op::Range(request) => state
                .resolve_revision(request.revision)
                .map(|at| Read::Range(state.scan(&request.range, at), request)),
            Op::Txn(nested) => read_branch(state, nested, branches)?.map(Read::Txn),
            Op::Put(_) | Op::Delete(_) => {
                return Err(Fault::corrupted("unexpected write in a read-only transaction"));
            }
        };
        match read {
            Ok(read) => reads.push(read),
            Err(error) => return Ok(Err(error)),
        }
    }
    Ok(Ok(ReadTxn { revision: state.meta.revision, succeeded, reads }))
}

impl ReadTxn<'_> {
    /// Runs the scans and builds the response.
    pub(crate) fn execute(self) -> Result<TxnResponse, Fault> {
        let Self { revision, succeeded, reads } = self;
        let responses = reads.into_iter().map(|read| match read {
            Read::Range(scan, request) => scan.into_response(request, revision).map(OpResponse::Range),
            Read::Txn(nested) => nested.execute().map(OpResponse::Txn),
        });
        Ok(TxnResponse { revision, succeeded, responses: responses.collect::<Result<_, _>>()? })
    }
}

/// Evaluates the comparisons of a transaction and its nested ones, and records the branches taken in
/// execution order. As in etcd, all comparisons see the state before the transaction.
fn choose_branches(state: &State, txn: &TxnRequest, branches: &mut Vec<bool>) -> Result<(), Fault> {
    let mut holds = true;
    for compare in &txn.compare {
        if !compare_holds(state, compare)? {
            holds = false;
            break;
        }
    }
    branches.push(holds);
    for op in if holds { &txn.success } else { &txn.failure } {
        if let Op::Txn(nested) = op {
            choose_branches(state, nested, branches)?;
        }
    }
    Ok(())
}

/// Returns the next branch that [`choose_branches`] recorded, with its operations.
fn branch<'t, 'a>(txn: &'t TxnRequest, branches: &mut impl Iterator<Item = &'a bool>) -> (bool, &'t [Op]) {
    let holds = branches.next().copied().unwrap_or_default();
    (holds, if holds { &txn.success } else { &txn.failure })
}

fn compare_holds(state: &State, compare: &Compare) -> Result<bool, Fault> {
    // Values are read only where they are compared.
    let with_value = matches!(compare.target, CompareTarget::Value(_));
    if let (KeyRange::Key(key), false) = (&compare.range, with_value) {
        let head = state.head(key)?.filter(Head::is_live);
        return Ok(head_holds(compare, head.as_ref()));
    }
    let mut any = false;
    let mut all = true;
    let view = state.view.clone();
    state.scan(&compare.range, state.meta.revision).run(|found| {
        any = true;
        all &= match &compare.target {
            CompareTarget::Value(operand) => {
                holds(compare.result, found.kv(&view, false)?.value.cmp(operand))
            }
            _ => head_holds(compare, Some(&found.head)),
        };
        Ok(())
    })?;
    Ok(if any { all } else { !with_value && head_holds(compare, None) })
}

fn head_holds(compare: &Compare, head: Option<&Head>) -> bool {
    let of = |field: fn(&Head) -> i64| head.map_or(0, field);
    let (stored, operand) = match &compare.target {
        CompareTarget::Version(n) => (of(|head| head.version), n),
        CompareTarget::CreateRevision(n) => (of(|head| head.create_revision), n),
        CompareTarget::ModRevision(n) => (of(|head| head.change_id.revision), n),
        CompareTarget::Lease(n) => (of(|head| head.lease), n),
        CompareTarget::Value(_) => return false,
    };
    holds(compare.result, stored.cmp(operand))
}

fn holds(result: CompareResult, ordering: Ordering) -> bool {
    match result {
        CompareResult::Equal => ordering.is_eq(),
        CompareResult::Greater => ordering.is_gt(),
        CompareResult::Less => ordering.is_lt(),
        CompareResult::NotEqual => ordering.is_ne(),
    }
}

/// Validates the chosen branches against the current state.
fn check_txn<'a>(
    state: &State,
    txn: &TxnRequest,
    branches: &mut impl Iterator<Item = &'a bool>,
) -> Result<Result<(), Error>, Fault> {
    for op in branch(txn, branches).1 {
        let error = match op {
            Op::Put(put) => check_put(state, put)?,
            Op::Range(read) => state.resolve_revision(read.revision).err(),
            Op::Txn(nested) => check_txn(state, nested, branches)?.err(),
            Op::Delete(_) => None,
        };
        if let Some(error) = error {
            return Ok(Err(error));
        }
    }
    Ok(Ok(()))
}

fn check_put(state: &State, put: &PutRequest) -> Result<Option<Error>, Fault> {
    if put.lease != 0 && !state.leases.contains_key(&put.lease) {
        return Ok(Some(Error::LeaseNotFound));
    }
    if (put.ignore_value || put.ignore_lease) && state.head(&put.key)?.filter(Head::is_live).is_none() {
        return Ok(Some(Error::KeyNotFound));
    }
    Ok(None)
}

/// Writes the changes of one revision. The revision advances only if there are any.
struct Writer<'s> {
    state: &'s mut State,
    revision: i64,
    changes: Vec<Arc<Record>>,
}

impl<'s> Writer<'s> {
    fn new(state: &'s mut State) -> Self {
        let revision = state.meta.revision + 1;
        Self { state, revision, changes: Vec::new() }
    }

    fn finish(self) -> Vec<Arc<Record>> {
        if !self.changes.is_empty() {
            self.state.meta.revision = self.revision;
        }
        self.changes
    }

    /// The newest revision as the transaction itself sees it.
    fn current_revision(&self) -> i64 {
        if self.changes.is_empty() { self.state.meta.revision } else { self.revision }
    }

    fn txn<'a>(
        &mut self,
        txn: &TxnRequest,
        branches: &mut impl Iterator<Item = &'a bool>,
    ) -> Result<TxnResponse, Fault> {
        let (succeeded, ops) = branch(txn, branches);
        let mut responses = Vec::with_capacity(ops.len());
        for op in ops {
            responses.push(match op {
                Op::Range(read) => OpResponse::Range(self.range(read)?),
                Op::Put(put) => OpResponse::Put(self.put(put)?),
                Op::Delete(delete) => {
                    let (deleted, prev) = self.delete(delete)?;
                    OpResponse::Delete(deleted, prev)
                }
                Op::Txn(nested) => OpResponse::Txn(self.txn(nested, branches)?),
            });
        }
        Ok(TxnResponse { revision: self.current_revision(), succeeded, responses })
    }

    fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Fault> {
        let at = if request.revision > 0 { request.revision } else { self.current_revision() };
        self.state.scan(&request.range, at).into_response(request, self.current_revision())
    }

    fn next_change_id(&self) -> ChangeId {
        ChangeId { revision: self.revision, sub: self.changes.len() as u32 }
    }

    fn push(&mut self, record: Record) {
        let record = Arc::new(record);
        self.state.active.push(record.clone());
        self.changes.push(record);
    }

    fn put(&mut self, put: &PutRequest) -> Result<Option<KeyValue>, Fault> {
        let before = self.state.head(&put.key)?;
        let live = before.filter(Head::is_live);
        let old = match live {
            Some(head) if put.prev_kv || put.ignore_value => self.state.record(head.change_id)?,
            _ => None,
        };
        let value = match &old {
            Some(old) if put.ignore_value => old.value.clone(),
            _ => put.value.clone(),
        };
        let old_lease = live.map_or(0, |head| head.lease);
        let lease = if put.ignore_lease { old_lease } else { put.lease };
        self.attach(&put.key, old_lease, lease);
        let change_id = self.next_change_id();
        let head = Head {
            change_id,
            create_revision: live.map_or(change_id.revision, |head| head.create_revision),
            version: live.map_or(0, |head| head.version) + 1,
            lease,
        };
        self.push(Record { head, key: put.key.clone(), value, prev: before.map(|head| head.change_id) });
        Ok(old.filter(|_| put.prev_kv).map(|old| old.kv(false)))
    }

    fn delete(&mut self, delete: &DeleteRequest) -> Result<(i64, Vec<KeyValue>), Fault> {
        let mut found = Vec::new();
        match &delete.range {
            KeyRange::Key(key) => {
                found.extend(self.state.head(key)?.filter(Head::is_live).map(|head| (key.clone(), head)));
            }
            range => self.state.scan(range, self.current_revision()).run(|key| {
                found.push((key.key, key.head));
                Ok(())
            })?,
        }
        let deleted = found.len() as i64;
        let mut prev = Vec::new();
        for (key, head) in found {
            if delete.prev_kv
                && let Some(old) = self.state.record(head.change_id)?
            {
                prev.push(old.kv(false));
            }
            self.attach(&key, head.lease, 0);
            self.delete_key(key, head);
        }
        Ok((deleted, prev))
    }

    fn delete_key(&mut self, key: Bytes, before: Head) {
        let head = Head { change_id: self.next_change_id(), create_revision: 0, version: 0, lease: 0 };
        self.push(Record { head, key, value: Bytes::new(), prev: Some(before.change_id) });
    }

    /// Moves a key from one lease to another; 0 is none.
    fn attach(&mut self, key: &Bytes, from: i64, to: i64) {
        if from == to {
            return;
        }
        if let Some(lease) = self.state.leases.get_mut(&from) {
            lease.keys.remove(key);
            self.state.active.set_lease_key(from, key.clone(), false);
        }
        if let Some(lease) = self.state.leases.get_mut(&to) {
            lease.keys.insert(key.clone());
            self.state.active.set_lease_key(to, key.clone(), true);
        }
    }
}
