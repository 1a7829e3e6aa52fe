//! The ownership graph.
//!
//! For objects with neither owners nor a GC finalizer, only the uid, the namespace and a hash of group, kind
//! and name are kept, so that tracking a whole cluster needs little memory.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use coracle_objects::action::ResourceType;
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};

use super::{AbsentOwner, FOREGROUND, ORPHAN};

/// An object that has owners, or one of the collector's finalizers.
#[derive(Clone, Debug, PartialEq)]
pub struct Object {
    /// Its resource type.
    pub resource: Arc<ResourceType>,
    /// Its namespace.
    pub namespace: Option<String>,
    /// Its name.
    pub name: String,
    /// Its uid.
    pub uid: String,
    /// Its version when last seen.
    pub resource_version: Option<String>,
    /// Its owners.
    pub owners: Vec<OwnerReference>,
    /// Its finalizers.
    pub finalizers: Vec<String>,
    /// Whether it has a `deletionTimestamp`.
    pub deleting: bool,
    /// Whether it waits for its dependents' deletion.
    pub foreground: bool,
    /// Whether its dependents are to be orphaned.
    pub orphan: bool,
}

impl Object {
    /// Extracts what the collector needs; `None` if there are neither owners nor GC finalizers.
    fn of(resource: &Arc<ResourceType>, meta: &ObjectMeta) -> Option<Self> {
        let owners = meta.owner_references.clone().unwrap_or_default();
        let finalizers = meta.finalizers.clone().unwrap_or_default();
        let foreground = finalizers.iter().any(|one| one == FOREGROUND);
        let orphan = finalizers.iter().any(|one| one == ORPHAN);
        if owners.is_empty() && !foreground && !orphan {
            return None;
        }
        Some(Object {
            resource: Arc::clone(resource),
            namespace: meta.namespace.clone(),
            name: meta.name.clone().unwrap_or_default(),
            uid: meta.uid.clone().unwrap_or_default(),
            resource_version: meta.resource_version.clone(),
            owners,
            finalizers,
            deleting: meta.deletion_timestamp.is_some(),
            foreground,
            orphan,
        })
    }

    /// Whether an owner is known to be absent, at cluster scope or in this object's namespace.
    pub(super) fn is_owner_absent(&self, owner: &OwnerReference, absent: &HashSet<AbsentOwner>) -> bool {
        [None, self.namespace.as_deref()].iter().any(|scope| absent.contains(&AbsentOwner::of(owner, *scope)))
    }

    fn is_finalizing(&self) -> bool {
        self.deleting && (self.foreground || self.orphan)
    }
}

/// The data stored for every object.
#[derive(Debug)]
struct GraphNode {
    namespace: Option<Arc<str>>,
    /// See [`coordinates`].
    coordinates: u64,
    /// Set if the object has owners or a GC finalizer.
    object: Option<Box<Object>>,
}

/// A hash of group, kind and name, which an owner reference must match besides the uid.
fn coordinates(group: &str, kind: &str, name: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    (group, kind, name).hash(&mut hasher);
    hasher.finish()
}

/// The follow-up work after observing an object.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Observed {
    /// The uids to enqueue.
    pub enqueue: Vec<String>,
    /// Objects that name an owner of another namespace, each with its reference.
    pub cross_namespace: Vec<(ObjectReference, OwnerReference)>,
}

/// The graph of ownership. See the module.
#[derive(Debug, Default)]
pub struct Graph {
    objects: HashMap<String, GraphNode>,
    /// Interned namespace names.
    namespaces: HashSet<Arc<str>>,
    /// The uids of dependents by their owner's, whether or not the owner is known.
    dependents: HashMap<String, BTreeSet<String>>,
}

impl Graph {
    /// Records an object as it is now.
    pub fn observe(&mut self, resource: &Arc<ResourceType>, meta: &ObjectMeta) -> Observed {
        let Some(uid) = meta.uid.clone() else { return Observed::default() };
        let new = Object::of(resource, meta).map(Box::new);
        let namespace = meta.namespace.as_deref().map(|name| self.intern_namespace(name));
        let coordinates =
            coordinates(&resource.group, &resource.kind, meta.name.as_deref().unwrap_or_default());
        let known = GraphNode { namespace, coordinates, object: new.clone() };
        let before = self.objects.insert(uid.clone(), known);
        let mut observed = Observed::default();
        if before.is_none() {
            self.check_dependents(&uid, &mut observed);
        }
        let old = before.and_then(|old| old.object);
        let owners_changed = old.as_ref().map(|old| &old.owners) != new.as_ref().map(|new| &new.owners);
        if owners_changed {
            self.relink(old.as_deref(), new.as_deref(), &uid, &mut observed);
        }
        let is_finalizing = new.as_ref().is_some_and(|new| new.is_finalizing());
        if is_finalizing && !old.as_ref().is_some_and(|old| old.is_finalizing()) {
            observed.enqueue.extend(self.dependents.get(&uid).into_iter().flatten().cloned());
        }
        if is_finalizing {
            observed.enqueue.push(uid);
        }
        observed
    }

    /// Updates the edges after an object's owners changed.
    fn relink(&mut self, old: Option<&Object>, new: Option<&Object>, uid: &str, observed: &mut Observed) {
        let old_owners = old.map(|old| old.owners.as_slice()).unwrap_or_default();
        for owner in old_owners {
            self.unlink(&owner.uid, uid);
            if self.object(&owner.uid).is_some_and(Object::is_finalizing) {
                observed.enqueue.push(owner.uid.clone());
            }
        }
        let Some(new) = new else { return };
        for owner in &new.owners {
            self.dependents.entry(owner.uid.clone()).or_default().insert(uid.to_owned());
        }
        if self.needs_check(new) {
            observed.enqueue.push(uid.to_owned());
        }
        let known: HashSet<&str> = old_owners.iter().map(|owner| owner.uid.as_str()).collect();
        let is_new = |owner: &&OwnerReference| !known.contains(owner.uid.as_str());
        let misplaced = new.owners.iter().filter(is_new).find(|owner| self.is_cross_namespace(new, owner));
        observed.cross_namespace.extend(misplaced.map(|owner| (new.reference(), owner.clone())));
    }

    /// Compares the references of dependents that were seen before their owner.
    fn check_dependents(&self, uid: &str, observed: &mut Observed) {
        for dependent in self.dependents(uid) {
            for owner in dependent.owners.iter().filter(|owner| owner.uid == uid) {
                if self.is_cross_namespace(dependent, owner) {
                    observed.cross_namespace.push((dependent.reference(), owner.clone()));
                }
                if !self.resolves_owner(dependent, owner) {
                    observed.enqueue.push(dependent.uid.clone());
                }
            }
        }
    }

    /// Removes a deleted object and returns the uids to enqueue.
    pub fn forget(&mut self, uid: &str) -> Vec<String> {
        let known = self.objects.remove(uid);
        let (namespace, old) = known.map_or((None, None), |known| (known.namespace, known.object));
        // The last user: only the intern set and this variable hold a reference.
        if let Some(last) = namespace.filter(|namespace| Arc::strong_count(namespace) == 2) {
            self.namespaces.remove(&last);
        }
        let mut enqueue: Vec<String> = self.dependents.get(uid).into_iter().flatten().cloned().collect();
        for owner in old.iter().flat_map(|old| &old.owners) {
            self.unlink(&owner.uid, uid);
            if self.object(&owner.uid).is_some_and(Object::is_finalizing) {
                enqueue.push(owner.uid.clone());
            }
        }
        enqueue
    }

    /// Whether a reference matches an observed object that is cluster-scoped or in the dependent's namespace.
    #[must_use]
    pub fn resolves_owner(&self, object: &Object, owner: &OwnerReference) -> bool {
        let group = owner.api_version.split_once('/').map_or("", |(group, _)| group);
        self.objects.get(&owner.uid).is_some_and(|known| {
            known.coordinates == coordinates(group, &owner.kind, &owner.name)
                && (known.namespace.is_none() || known.namespace.as_deref() == object.namespace.as_deref())
        })
    }

    /// Whether an owner has been seen in a namespace that is not the object's.
    fn is_cross_namespace(&self, object: &Object, owner: &OwnerReference) -> bool {
        let namespace = self.objects.get(&owner.uid).and_then(|known| known.namespace.as_deref());
        namespace.is_some() && namespace != object.namespace.as_deref()
    }

    /// The owners of an object that are not in the graph and must be looked up.
    #[must_use]
    pub fn unknown_owners(&self, uid: &str, absent: &HashSet<AbsentOwner>) -> Vec<OwnerReference> {
        let Some(object) = self.object(uid).filter(|object| !object.deleting) else {
            return Vec::new();
        };
        let is_unknown = |owner: &&OwnerReference| {
            !self.resolves_owner(object, owner) && !object.is_owner_absent(owner, absent)
        };
        object.owners.iter().filter(is_unknown).cloned().collect()
    }

    /// What is known of an object with owners or finalizers.
    #[must_use]
    pub fn object(&self, uid: &str) -> Option<&Object> {
        self.objects.get(uid)?.object.as_deref()
    }

    /// Whether any object names this one as an owner.
    #[must_use]
    pub fn has_dependents(&self, uid: &str) -> bool {
        self.dependents.contains_key(uid)
    }

    /// The objects that name this one as an owner, ordered by uid.
    pub fn dependents(&self, uid: &str) -> impl Iterator<Item = &Object> {
        let uids = self.dependents.get(uid).into_iter().flatten();
        uids.filter_map(|uid| self.object(uid))
    }

    /// Whether one of an object's owners is unknown or waiting on a GC finalizer.
    fn needs_check(&self, object: &Object) -> bool {
        object.owners.iter().any(|owner| {
            !self.resolves_owner(object, owner) || self.object(&owner.uid).is_some_and(Object::is_finalizing)
        })
    }

    /// Interns a namespace name.
    fn intern_namespace(&mut self, name: &str) -> Arc<str> {
        if let Some(known) = self.namespaces.get(name) {
            return Arc::clone(known);
        }
        let name: Arc<str> = name.into();
        self.namespaces.insert(Arc::clone(&name));
        name
    }

    fn unlink(&mut self, owner: &str, dependent: &str) {
        if let Some(dependents) = self.dependents.get_mut(owner) {
            dependents.remove(dependent);
            if dependents.is_empty() {
                self.dependents.remove(owner);
            }
        }
    }
}
