//! `autoscale`: makes a HorizontalPodAutoscaler for a workload.

use std::process::ExitCode;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use crate::change::{Selected, Sources, unless_empty};
use crate::create::object;
use crate::flags::DryRun;

const EXAMPLES: &str = "\
Examples:
  orchestrator autoscale deployment web --cpu 50% --max 10
  orchestrator autoscale statefulset/db --memory 1Gi --min 3 --max 5
  orchestrator autoscale deployment/web --cpu 70% --max 10 --dry-run=client -o yaml";

/// Make a HorizontalPodAutoscaler for a Deployment, or for another kind that can be scaled
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// The maximum number of pods
    #[arg(long, value_name = "COUNT")]
    max: u32,
    /// The minimum number of pods [default: 1]
    #[arg(long, value_name = "COUNT")]
    min: Option<u32>,
    /// The pods' average CPU to aim at: a share of their requests such as 70%, or an amount such
    /// as 500m [default: 80%, unless there is --memory]
    #[arg(long, value_name = "TARGET")]
    cpu: Option<String>,
    /// The older form of --cpu with a percentage
    #[arg(long, value_name = "PERCENT", conflicts_with = "cpu", hide = true)]
    cpu_percent: Option<u32>,
    /// The pods' average memory to aim at, such as 60% or 200Mi
    #[arg(long, value_name = "TARGET")]
    memory: Option<String>,
    /// The autoscaler's name [default: the object's]
    #[arg(long)]
    name: Option<String>,
    #[command(flatten)]
    sources: Sources,
}

impl Args {
    pub(crate) async fn run(self) -> Result<ExitCode> {
        let max = self.max;
        let min = self.min.unwrap_or(0);
        ensure!(max > 0, "--max=MAXPODS is required and must be at least 1, max: {max}");
        ensure!(
            max >= min,
            "--max=MAXPODS must be larger or equal to --min=MINPODS, max: {max}, min: {min}"
        );
        let cpu = self.cpu_percent.map(|share| format!("{share}%")).or_else(|| self.cpu.clone());
        let mut metrics = Vec::new();
        for (resource, target, unit) in [("cpu", &cpu, "m"), ("memory", &self.memory, "Mi")] {
            metrics.extend(target.as_deref().map(|it| metric(resource, it, unit)).transpose()?);
        }

        let is_sent = self.sources.write.flags.dry_run != DryRun::Client;
        let verb = if is_sent { "autoscaled" } else { "created" };
        let build = |workload: &Selected| self.autoscaler(workload, &metrics);
        self.sources.create_for_each("kubectl-autoscale", verb, build).await
    }

    fn autoscaler(&self, selected: &Selected, metrics: &[Value]) -> Result<Value> {
        let resource = &selected.target.resource;
        let name = selected.object.name();
        ensure!(
            resource.subresources.iter().any(|subresource| subresource == "scale"),
            "cannot autoscale a {}: it has no subresource scale",
            resource.kind
        );
        let spec = json!({
            "scaleTargetRef":
                {"apiVersion": resource.api_version(), "kind": resource.kind, "name": name},
            "minReplicas": self.min.filter(|min| *min > 0),
            "maxReplicas": self.max,
            "metrics": unless_empty(metrics.into()),
        });
        let fields = json!({"spec": spec, "status": {"desiredReplicas": 0}});
        let name = self.name.as_deref().unwrap_or(name);
        Ok(object("autoscaling/v2", "HorizontalPodAutoscaler", name, fields))
    }
}

/// A number without a unit counts in `unit`.
fn metric(resource: &str, text: &str, unit: &str) -> Result<Value> {
    let target = if let Some(share) = text.strip_suffix('%') {
        let percent = share.parse::<u32>().ok();
        let percent = percent.with_context(|| format!("invalid percentage value: {share}"))?;
        json!({"type": "Utilization", "averageUtilization": percent})
    } else {
        let unit = if text.parse::<f64>().is_ok() { unit } else { "" };
        let amount = api::quantity::canonical(&format!("{text}{unit}").into())
            .with_context(|| format!("invalid resource {resource} value: {text}"))?;
        json!({"type": "AverageValue", "averageValue": amount})
    };
    Ok(json!({"type": "Resource", "resource": {"name": resource, "target": target}}))
}
