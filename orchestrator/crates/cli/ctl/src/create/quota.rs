//! The ResourceQuota of `create`.

use anyhow::{Context as _, Result};
use serde_json::{Map, Value, json};

use super::object;
use crate::change::unless_empty;

#[derive(Debug, clap::Args)]
pub(super) struct Quota {
    name: String,
    /// The limits, e.g. cpu=4,memory=8Gi,pods=20
    #[arg(long, value_name = "RESOURCE=AMOUNT", value_delimiter = ',')]
    hard: Vec<String>,
    /// Count only the pods of these scopes, e.g. BestEffort
    #[arg(long, value_name = "SCOPE", value_delimiter = ',')]
    scopes: Vec<String>,
}

impl Quota {
    pub(super) fn build(&self) -> Result<Value> {
        let mut hard = Map::new();
        for limit in &self.hard {
            let (resource, amount) = limit.split_once('=').with_context(|| {
                format!("Invalid argument syntax {limit}, expected <resource>=<value>")
            })?;
            let amount = api::quantity::canonical(&amount.into())
                .with_context(|| format!("{limit}: write the amount as 20, 500m or 8Gi"))?;
            hard.insert(resource.to_owned(), amount.into());
        }
        let spec =
            json!({"hard": unless_empty(hard.into()), "scopes": unless_empty(json!(self.scopes))});
        Ok(object("v1", "ResourceQuota", &self.name, json!({"spec": spec, "status": {}})))
    }
}
