//! Warnings about a pushed image that pods may be unable to run.

use std::collections::BTreeSet;

use serde_json::Value;

use images::Export;
use user_client::Client;

const ONLY_METADATA: &str = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1";

pub(crate) async fn about(export: &Export, client: &Client) -> Vec<String> {
    let mut warnings = Vec::new();
    if export.source_digest != export.digest() {
        warnings.push(format!(
            "platforms that are incomplete in the source are left out, so pods cannot name the \
             image by its original digest {}",
            export.source_digest
        ));
    }
    for architecture in architectures(client).await {
        if !export.runs_on(&architecture) {
            warnings.push(format!(
                "the image is not built for the cluster's {architecture} machines; build it with \
                 --platform linux/{architecture}"
            ));
        }
    }
    warnings
}

/// The architectures of the first nodes, or that of the master for a user who may not list nodes.
async fn architectures(client: &Client) -> BTreeSet<String> {
    if let Ok(nodes) = client.get("/api/v1/nodes?limit=100", ONLY_METADATA).await {
        let label = |node: &Value| {
            Some(node["metadata"]["labels"]["kubernetes.io/arch"].as_str()?.to_owned())
        };
        return nodes["items"].as_array().into_iter().flatten().filter_map(label).collect();
    }
    let version = client.get("/version", "application/json").await.unwrap_or_default();
    let own = version["platform"].as_str().and_then(|platform| platform.strip_prefix("linux/"));
    own.map(str::to_owned).into_iter().collect()
}
