//! `describe`: an object in prose, with related objects and its events, laid out as by kubectl.
//!
//! `page` has the small template language in which most of the layouts are written. Each other
//! file describes a family of kinds, and `generic` all kinds that have no layout of their own.

mod page;
mod events;
mod generic;
mod pod;
mod container;
mod volume;
mod workload;
mod autoscaler;
mod node;
mod network;
mod storage;
mod config;
mod rbac;

use std::process::ExitCode;

use anyhow::Result;
use serde_json::Value;
use user_client::{Error, Options};

use self::page::Page;
pub(crate) use self::rbac::rule_lines;
pub(crate) use self::workload::owned;
use crate::flags::GoFlag as _;
use crate::get::query::{Query, finish, report_none};
use crate::get::reader::{self, Form, Reader};
use crate::print::{self, text};
use crate::select::Target;

const EXAMPLES: &str = "\
Examples:
  orchestrator describe pod web-6d4b75cb6d-x7k2p
  orchestrator describe pod web-       # all pods whose names start so
  orchestrator describe deploy,svc -l app=web
  orchestrator describe deploy/web --at 10m";

/// The kinds whose descriptions have no events.
const WITHOUT_EVENTS: [&str; 9] = [
    "Namespace",
    "LimitRange",
    "ResourceQuota",
    "Secret",
    "NetworkPolicy",
    "Role",
    "ClusterRole",
    "RoleBinding",
    "ClusterRoleBinding",
];

/// Show the details of objects, with their events
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    query: Query,
    /// Show events [default: only for a single object]
    #[arg(long, value_name = "BOOL", optional_value("true"))]
    show_events: Option<bool>,
    #[command(flatten)]
    options: Options,
}

impl Args {
    pub(crate) async fn run(self) -> Result<ExitCode> {
        let (reader, targets, mut errors) = self.query.open("describe", &self.options).await?;
        let mut objects = Vec::new();
        for target in &targets {
            match reader.fetch(target, None, Form::Objects).await {
                Ok(list) => objects.extend(reader::items(list)),
                Err(error) => errors.push(error),
            }
        }
        if let ([target], [error], [_, prefix]) = (&targets[..], &errors[..], &self.query.args[..])
            && error.code() == Some(404)
            && self.describe_prefixed(&reader, target, prefix).await?
        {
            return Ok(ExitCode::SUCCESS);
        }
        if objects.is_empty() && errors.is_empty() {
            report_none(
                (!self.query.selectors.all_namespaces).then(|| reader.client().namespace()),
            );
        }
        let show_events = self.show_events.unwrap_or(objects.len() == 1 && errors.is_empty());
        let mut separator = "";
        for object in &objects {
            match describe(&reader, object, show_events).await {
                Ok(text) => {
                    print::show(&[std::mem::replace(&mut separator, "\n\n"), &text].concat())?
                }
                Err(error) if errors.iter().any(|known| known.message() == error.message()) => {}
                Err(error) => errors.push(error),
            }
        }
        Ok(finish(errors))
    }

    /// Describes the objects whose names start with `prefix`, and says whether there were any.
    async fn describe_prefixed(
        &self,
        reader: &Reader,
        target: &Target,
        prefix: &str,
    ) -> Result<bool> {
        let mut objects = reader.list(&Target { name: None, ..target.clone() }.path()).await?;
        objects.retain(|object| text(&object["metadata"]["name"]).starts_with(prefix));
        for object in &objects {
            print::show(&(describe(reader, object, self.show_events == Some(true)).await? + "\n"))?;
        }
        Ok(!objects.is_empty())
    }
}

/// The description of a pod template alone.
pub(crate) fn pod_template(template: &Value) -> String {
    let mut page = Page::new(jiff::Timestamp::now(), jiff::tz::TimeZone::UTC);
    pod::template(&mut page, template);
    page.finish()
}

async fn describe(reader: &Reader, object: &Value, show_events: bool) -> Result<String, Error> {
    let mut page = Page::new(reader.now(), jiff::tz::TimeZone::system());
    let has_layout = write_layout(&mut page, object, reader).await?;
    if !has_layout {
        generic::describe(&mut page, object);
    }
    if show_events && !(has_layout && WITHOUT_EVENTS.contains(&text(&object["kind"]))) {
        events::describe(&mut page, events::of(object, reader).await);
    }
    Ok(page.finish())
}

/// Writes the layout of the object's kind, and says whether there is one.
async fn write_layout(page: &mut Page, it: &Value, reader: &Reader) -> Result<bool, Error> {
    match (text(&it["apiVersion"]), text(&it["kind"])) {
        ("v1", "Pod") => pod::pod(page, it),
        ("v1", "ReplicationController") | ("apps/v1", "ReplicaSet") => {
            workload::replica_set(page, it, reader).await;
        }
        ("apps/v1", "Deployment") => workload::deployment(page, it, reader).await,
        ("apps/v1", "StatefulSet") => workload::stateful_set(page, it, reader).await?,
        ("apps/v1", "DaemonSet") => workload::daemon_set(page, it, reader).await?,
        ("batch/v1", "Job") => workload::job(page, it),
        ("batch/v1", "CronJob") => workload::cron_job(page, it),
        ("policy/v1", "PodDisruptionBudget") => workload::disruption_budget(page, it),
        ("autoscaling/v2", "HorizontalPodAutoscaler") => autoscaler::autoscaler(page, it),
        ("v1", "Node") => node::node(page, it, reader).await?,
        ("v1", "Service") => network::service(page, it, reader).await,
        ("v1", "Endpoints") => network::endpoints(page, it),
        ("discovery.k8s.io/v1", "EndpointSlice") => network::endpoint_slice(page, it),
        ("networking.k8s.io/v1", "Ingress") => network::ingress(page, it, reader).await,
        ("networking.k8s.io/v1", "IngressClass") => network::ingress_class(page, it),
        ("networking.k8s.io/v1", "NetworkPolicy") => network::policy(page, it),
        ("networking.k8s.io/v1", "ServiceCIDR") => network::service_cidr(page, it),
        ("networking.k8s.io/v1", "IPAddress") => network::ip_address(page, it),
        ("v1", "PersistentVolume") => storage::volume(page, it),
        ("v1", "PersistentVolumeClaim") => storage::claim(page, it, reader).await?,
        ("storage.k8s.io/v1", "StorageClass") => storage::class(page, it),
        ("storage.k8s.io/v1", "VolumeAttributesClass") => storage::attributes_class(page, it),
        ("storage.k8s.io/v1", "CSINode") => storage::csi_node(page, it),
        ("v1", "Namespace") => config::namespace(page, it, reader).await?,
        ("v1", "ResourceQuota") => config::quota(page, it),
        ("v1", "LimitRange") => config::limit_range(page, it),
        ("v1", "ConfigMap") => config::config_map(page, it),
        ("v1", "Secret") => config::secret(page, it),
        ("scheduling.k8s.io/v1", "PriorityClass") => config::priority_class(page, it),
        ("v1", "ServiceAccount") => rbac::service_account(page, it),
        ("rbac.authorization.k8s.io/v1", "Role" | "ClusterRole") => rbac::role(page, it),
        ("rbac.authorization.k8s.io/v1", "RoleBinding" | "ClusterRoleBinding") => {
            rbac::binding(page, it);
        }
        _ => return Ok(false),
    }
    Ok(true)
}

/// The path of a resource in the namespace of `object`, such as that of `/api/v1` and `pods`.
fn beside(object: &Value, api: &str, resource: &str) -> String {
    match text(&object["metadata"]["namespace"]) {
        "" => format!("{api}/{resource}"),
        namespace => format!("{api}/namespaces/{}/{resource}", user_client::escape(namespace)),
    }
}
