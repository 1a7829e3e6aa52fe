//! How a kind configures the generic registry. The registry is given the table, which is in `kinds.rs`.

use std::any::Any;

use crate::registry::Config;
use crate::registry::strategy::Strategy;
use crate::resources::StoredKind;

/// The default propagation policy of a kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GarbageCollection {
    /// They are deleted afterward.
    DeleteDependents,
    /// They stay, without owner.
    OrphanDependents,
    /// The kind has no dependents.
    Unsupported,
}

/// When and how a namespace reset deletes the objects of a kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ResetPhase {
    /// First and one by one, so that the strategy releases their allocations.
    OneByOne,
    /// By key range.
    Bulk,
    /// By key range after all others, so that controllers see the owners' deletion first.
    Last,
}

/// The name of the object of a kind that the cluster creates itself, and that a namespace reset preserves.
#[derive(Debug, Clone, Copy)]
pub(crate) enum DefaultObject {
    /// Each namespace has one.
    InEveryNamespace(&'static str),
    /// Only the namespace `default` has one.
    InDefaultNamespace(&'static str),
}

/// How the generic registry treats the objects of a kind.
pub(crate) struct KindSettings {
    pub(crate) group: &'static str,
    pub(crate) plural: &'static str,
    /// Whether a PUT creates an object that is not there.
    pub(crate) allow_create_on_update: bool,
    /// Whether an update may omit the resourceVersion.
    pub(crate) allow_unconditional_update: bool,
    /// Whether an immediate deletion returns the object instead of a Status.
    pub(crate) return_deleted_object: bool,
    pub(crate) garbage_collection: GarbageCollection,
    /// Whether objects expire.
    pub(crate) has_ttl: bool,
    /// Whether back-to-back writes of an object are rare, so that caching its parsed value does not pay.
    pub(crate) is_seldom_rewritten: bool,
    /// Whether a created object gets `managedFields`. Updates of an object without them add none.
    pub(crate) tracks_fields: bool,
    /// Whether admission reads this kind. It reads from the cache without waiting, so writers wait for the
    /// cache instead.
    pub(crate) is_read_by_admission: bool,
    /// The subresources besides `status` and `scale` through which a part of the object is updated.
    update_subresources: &'static [&'static str],
    pub(crate) reset_phase: ResetPhase,
    pub(crate) default_object: Option<DefaultObject>,
    pub(crate) new_strategy: StrategyConstructor,
}

/// Creates a kind's strategy, once per registry.
pub(crate) type StrategyConstructor = fn(&Config) -> Box<dyn Strategy>;

/// The strategy of ordinary kinds.
struct DefaultStrategy;

impl Strategy for DefaultStrategy {}

static DEFAULT_SETTINGS: KindSettings = kind("", "");

pub(super) const fn kind(group: &'static str, plural: &'static str) -> KindSettings {
    KindSettings {
        group,
        plural,
        allow_create_on_update: false,
        allow_unconditional_update: true,
        return_deleted_object: false,
        garbage_collection: GarbageCollection::DeleteDependents,
        has_ttl: false,
        is_seldom_rewritten: false,
        tracks_fields: true,
        is_read_by_admission: false,
        update_subresources: &[],
        reset_phase: ResetPhase::Bulk,
        default_object: None,
        new_strategy: |_| Box::new(DefaultStrategy),
    }
}

impl KindSettings {
    /// The table's copy of `name`, if the object is updated through that subresource.
    pub(super) fn update_subresource(&self, name: &str) -> Option<&'static str> {
        self.update_subresources.iter().copied().find(|own| *own == name)
    }

    pub(super) const fn updated_through(mut self, subresources: &'static [&'static str]) -> Self {
        self.update_subresources = subresources;
        self
    }

    pub(super) const fn created_on_update(mut self) -> Self {
        self.allow_create_on_update = true;
        self
    }

    pub(super) const fn updated_conditionally(mut self) -> Self {
        self.allow_unconditional_update = false;
        self
    }

    pub(super) const fn returned_when_deleted(mut self) -> Self {
        self.return_deleted_object = true;
        self
    }

    pub(super) const fn gc_policy(mut self, policy: GarbageCollection) -> Self {
        self.garbage_collection = policy;
        self
    }

    pub(super) const fn with_ttl(mut self) -> Self {
        self.has_ttl = true;
        self.seldom_rewritten()
    }

    pub(super) const fn seldom_rewritten(mut self) -> Self {
        self.is_seldom_rewritten = true;
        self
    }

    pub(super) const fn without_field_tracking(mut self) -> Self {
        self.tracks_fields = false;
        self
    }

    pub(super) const fn read_by_admission(mut self) -> Self {
        self.is_read_by_admission = true;
        self
    }

    pub(super) const fn reset(mut self, phase: ResetPhase) -> Self {
        self.reset_phase = phase;
        self
    }

    pub(super) const fn preserving(mut self, object: DefaultObject) -> Self {
        self.default_object = Some(object);
        self
    }

    pub(super) const fn with(mut self, new_strategy: StrategyConstructor) -> Self {
        self.new_strategy = new_strategy;
        self
    }
}

/// The settings and strategies of one registry. A kind that is not listed has the defaults.
pub(super) struct KindTable {
    settings: &'static [KindSettings],
    /// One for each of `settings`, in the same order.
    strategies: Vec<Box<dyn Strategy>>,
}

impl KindTable {
    /// Constructs the strategy of each listed kind.
    pub(super) fn new(settings: &'static [KindSettings], config: &Config) -> Self {
        Self { settings, strategies: settings.iter().map(|kind| (kind.new_strategy)(config)).collect() }
    }

    /// A kind's settings.
    pub(super) fn settings(&self, kind: &StoredKind) -> &'static KindSettings {
        self.cached_position(kind).and_then(|at| self.settings.get(at)).unwrap_or(&DEFAULT_SETTINGS)
    }

    /// A kind's strategy.
    pub(super) fn strategy(&self, kind: &StoredKind) -> &dyn Strategy {
        match self.cached_position(kind).and_then(|at| self.strategies.get(at)) {
            Some(strategy) => &**strategy,
            None => &DefaultStrategy,
        }
    }

    /// The strategy of type `S`, for a kind's code that runs outside its hooks, such as a background task.
    /// Scans the table; hooks should use `self`.
    ///
    /// # Panics
    /// If no listed kind has this strategy.
    pub(super) fn strategy_of_type<S: Strategy>(&self) -> &S {
        let found = self.strategies.iter().find_map(|strategy| (&**strategy as &dyn Any).downcast_ref::<S>());
        found.expect("every strategy is listed in KINDS")
    }

    /// The settings of the listed kinds, in order.
    pub(super) fn all_settings(&self) -> &'static [KindSettings] {
        self.settings
    }

    /// The strategies of the listed kinds, in order.
    pub(super) fn all_strategies(&self) -> &[Box<dyn Strategy>] {
        &self.strategies
    }

    /// Cached, since each write looks its kind up several times.
    fn cached_position(&self, kind: &StoredKind) -> Option<usize> {
        *kind.settings_index.get_or_init(|| position(self.settings, &kind.group, &kind.plural))
    }
}

/// The settings of the kind with this resource, for callers without a registry.
pub(super) fn find(kinds: &'static [KindSettings], group: &str, plural: &str) -> &'static KindSettings {
    position(kinds, group, plural).and_then(|at| kinds.get(at)).unwrap_or(&DEFAULT_SETTINGS)
}

fn position(kinds: &[KindSettings], group: &str, plural: &str) -> Option<usize> {
    kinds.iter().position(|kind| kind.plural == plural && kind.group == group)
}
