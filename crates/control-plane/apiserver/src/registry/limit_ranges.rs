//! LimitRanges: unlike other objects, they need no name.

use coracle_api::meta;
use serde_json::Value;

use crate::registry::strategy::Strategy;
use coracle_api::user::UserInfo;

pub(super) struct LimitRangeStrategy;

impl Strategy for LimitRangeStrategy {
    fn prepare_for_create(&self, object: &mut Value, _user: &UserInfo) {
        if meta::name(object).is_empty() {
            meta::set(object, "name", uuid::Uuid::new_v4().to_string());
        }
    }
}
