//! Parses quantities into millicores and bytes.

use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Wire;

use coracle_api::quantity::Quantity;

/// The value in thousandths, rounded up; `None` if it is invalid.
pub fn milli(quantity: &Wire) -> Option<i128> {
    quantity.0.parse::<Quantity>().ok().map(|q| q.milli())
}

/// The value in whole units, rounded up; `None` if it is invalid.
pub fn units(quantity: &Wire) -> Option<i128> {
    quantity.0.parse::<Quantity>().ok().map(|q| q.units())
}
