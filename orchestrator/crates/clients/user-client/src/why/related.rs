//! Reads the objects around a workload, a Service, an Ingress or a claim.

use jiff::Timestamp;
use object_model::{LabelSelector, Object};
use pod_health::why::Explanation;
use pod_health::why::related::{self, Related, Subject};
use serde_json::Value;

use super::gateway;
use super::reader::Reader;
use crate::{Client, with_query};

pub(super) async fn explain(client: &Client, subject: Subject, object: &Object) -> Explanation {
    let mut reader = Reader::beside(client, object);
    let mut related = Related { events: reader.events(object).await, ..Related::default() };
    let selector = pod_selector(object);
    match subject {
        Subject::Replicas | Subject::Job => related.pods = pods(&mut reader, &selector).await,
        Subject::Claim => related.pods = pods(&mut reader, "").await,
        Subject::Gateway => gateway::read_gateway(&mut reader, object, &mut related).await,
        Subject::Route => gateway::read_route(&mut reader, object, &mut related).await,
        Subject::CronJob => {
            let path = reader.path("apis/batch/v1", "jobs");
            related.jobs = reader.list("Jobs", &path).await;
        }
        Subject::Service if selector.is_empty() => {
            let label = format!("kubernetes.io/service-name={}", object.name());
            let path = reader.path("apis/discovery.k8s.io/v1", "endpointslices");
            let path = with_query(&path, &[("labelSelector", &label)]);
            related.slices = reader.list("EndpointSlices", &path).await;
        }
        Subject::Service => {
            related.pods = match pods(&mut reader, &selector).await {
                Some(selected) if selected.is_empty() => pods(&mut reader, "").await,
                selected => selected,
            };
        }
        Subject::Ingress => read_backends(&mut reader, object, &mut related).await,
        Subject::Autoscaler => {}
    }
    related.gaps = reader.gaps;
    related::explain(subject, object, &related, Timestamp::now())
}

fn pod_selector(object: &Object) -> String {
    let selector = object.get("/spec/selector").unwrap_or(&Value::Null);
    // The core group's kinds have a plain map of labels.
    let selector = match object.api_version() {
        "v1" => Some(LabelSelector::from_map(selector)),
        _ => LabelSelector::from_json(selector),
    };
    selector.map(|selector| selector.to_text()).unwrap_or_default()
}

async fn pods(reader: &mut Reader<'_>, selector: &str) -> Option<Vec<Object>> {
    let path = with_query(&reader.path("api/v1", "pods"), &[("labelSelector", selector)]);
    reader.list("pods", &path).await
}

async fn read_backends(reader: &mut Reader<'_>, ingress: &Object, related: &mut Related) {
    let path = reader.path("api/v1", "services");
    related.services = reader.list("Services", &path).await;
    let path = "/apis/networking.k8s.io/v1/ingressclasses";
    related.ingress_classes = reader.list("IngressClasses", path).await;
    related.missing_secrets = reader.missing_secrets(related::secret_names(ingress)).await;
}
