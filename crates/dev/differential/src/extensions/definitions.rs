//! Compares whether a CRD with a generated schema can be installed, and how the schema is stored.

use anyhow::Result;
use proptest::strategy::BoxedStrategy;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{grammar, try_definition};
use crate::cluster::Cluster;
use crate::suite::Suite;

const GRAMMAR: &str = concat!(include_str!("definitions.grammar"), include_str!("schemas.grammar"));

pub struct Definitions;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Case {
    schema: Value,
}

impl Suite for Definitions {
    type Case = Case;

    const NAME: &'static str = "definitions";
    const CASES_PER_SEED: usize = 300;

    async fn cases(_kubernetes: &Cluster) -> Result<BoxedStrategy<Case>> {
        grammar::cases(GRAMMAR)
    }

    fn label(case: &Case) -> String {
        case.schema["properties"]["f"]["type"].as_str().unwrap_or("untyped").to_owned()
    }

    async fn prepare(_cluster: &Cluster) -> Result<()> {
        Ok(())
    }

    async fn observe(cluster: &Cluster, case: &Case) -> Result<Value> {
        Ok(try_definition(cluster, &case.schema).await?.outcome())
    }
}
