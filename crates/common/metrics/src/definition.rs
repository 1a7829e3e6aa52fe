//! Static metric definitions, and the macro that declares them together with their storage.

use crate::Exposition;

/// The name, type, and labels of a metric.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Definition {
    /// The full name, including the `_total` suffix of a counter.
    pub name: &'static str,
    /// The metric type.
    pub kind: Kind,
    /// The label names.
    pub labels: &'static [&'static str],
    /// The upper bounds of a histogram's buckets, without `+Inf`.
    pub buckets: &'static [f64],
    /// The lines of the doc comment. Use [`Self::help`].
    #[doc(hidden)]
    pub doc: &'static str,
}

impl Definition {
    /// The description, on one line.
    #[must_use]
    pub fn help(&self) -> &'static str {
        self.doc.trim()
    }
}

/// A Prometheus metric type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A value that only increases. It is exposed as untyped if its upstream name lacks the `_total` suffix.
    Counter,
    /// A value that can increase and decrease.
    Gauge,
    /// A distribution of observations.
    Histogram,
}

/// A struct of metrics, declared with [`metrics!`](crate::metrics). Clones share their values.
pub trait MetricSet: Clone + Default + Send + Sync + 'static {
    /// The metrics in the set.
    const DEFINITIONS: &'static [Definition];

    /// Creates a set to fill during a single scrape. It is exempt from [`SERIES_MAX`](crate::SERIES_MAX), so its
    /// series must correspond to objects that are already in memory.
    fn for_scrape() -> Self;

    /// Adds the metrics to the result of a scrape.
    fn expose(&self, exposition: &mut Exposition);
}

/// Declares a struct of [`Family`](crate::Family) fields that implements [`MetricSet`].
///
/// Each field is written as `field: Type("name", ["label", ...])`, where the type is `Counter`, `Gauge`, or
/// `Histogram`. A histogram has its bucket bounds, a constant `&[f64]`, as a third argument. The doc comment of
/// a field is the metric's help text. See the [crate documentation](crate) for an example.
#[macro_export]
macro_rules! metrics {
    (
        $(#[$attribute:meta])*
        $visibility:vis struct $set:ident {
            $(
                $(#[doc = $doc:literal])+
                $field_visibility:vis $field:ident:
                    $kind:ident($name:literal, [$($label:literal),* $(,)?] $(, $buckets:expr)? $(,)?)
            ),+ $(,)?
        }
    ) => {
        $(#[$attribute])*
        #[derive(Debug, Clone)]
        $visibility struct $set {
            $(
                $(#[doc = $doc])+
                $field_visibility $field: $crate::Family<$crate::$kind, { <[&str]>::len(&[$($label),*]) }>,
            )+
        }

        const _: () = {
            $(
                #[allow(non_upper_case_globals)]
                const $field: $crate::Definition = $crate::Definition {
                    name: $name,
                    kind: $crate::Kind::$kind,
                    labels: &[$($label),*],
                    buckets: $crate::metrics!(@buckets $kind $($buckets)?),
                    doc: concat!($($doc),+),
                };
            )+

            impl Default for $set {
                fn default() -> Self {
                    Self { $($field: $crate::Family::new(&$field, $crate::SERIES_MAX)),+ }
                }
            }

            impl $crate::MetricSet for $set {
                const DEFINITIONS: &'static [$crate::Definition] = &[$($field),+];

                fn for_scrape() -> Self {
                    Self { $($field: $crate::Family::new(&$field, usize::MAX)),+ }
                }

                fn expose(&self, _exposition: &mut $crate::Exposition) {
                    $(_exposition.add_family(&self.$field);)+
                }
            }
        };
    };
    (@buckets Histogram $buckets:expr) => { $buckets };
    (@buckets Counter) => { &[] };
    (@buckets Gauge) => { &[] };
}
