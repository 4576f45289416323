//! Binding: a pod is given its node, once and for all.

use serde_json::json;

use super::Registry;
use super::commit::{Change, Outcome};
use super::normalize::normalize;
use super::options::{Actor, WriteOptions};
use super::written::Guess;
use api::object::Part;
use api::validate::error::{Causes, Path};
use api::validate::{meta, names};
use api::{Key, Object, Status, kinds, time};
use store_client::{Entry, Txn};

/// Attempts before a binding gets a conflict. Few writers race for an unbound pod: the kubelet does
/// not touch it yet.
const ATTEMPTS_MAX: usize = 16;

impl Registry {
    /// Binds a pod to a node, once. A `uid` makes sure that it is still the same pod.
    #[tasks::boxed]
    pub async fn bind(
        &self,
        actor: &Actor,
        pod: &Key,
        uid: Option<&str>,
        node: &str,
        options: &WriteOptions,
    ) -> Result<Object, Status> {
        let binding = json!({
            "apiVersion": "v1", "kind": "Binding", "target": {"kind": "Node", "name": node},
            "metadata": {"name": pod.name, "namespace": pod.namespace, "uid": uid},
        });
        self.create_binding(actor, Object::from_value(binding).expect("made as one"), options).await
    }

    /// Carries out a Binding, whose labels and annotations go to the pod.
    #[tasks::boxed]
    pub async fn create_binding(
        &self,
        actor: &Actor,
        binding: Object,
        options: &WriteOptions,
    ) -> Result<Object, Status> {
        let pod = &binding.key();
        let binding =
            Box::pin(self.admit_subresource(actor, &kinds::POD, pod, "binding", binding, options))
                .await?;
        validate(&binding)?;

        let (guess, entry) = self.guess_entry(&kinds::POD, pod).await?;
        let result = self.bind_from(actor, pod, &guess, entry, &binding, options).await;
        match self.check_guess(&kinds::POD, pod, &guess, result.as_ref()).await? {
            Some(current) => self.bind_from(actor, pod, &guess, current, &binding, options).await,
            None => result,
        }
    }

    /// Sets the pod's node by compare-and-swap. The first round takes `entry` for the stored pod.
    async fn bind_from(
        &self,
        actor: &Actor,
        pod: &Key,
        guess: &Guess,
        mut entry: Entry,
        binding: &Object,
        options: &WriteOptions,
    ) -> Result<Object, Status> {
        let node = binding.text("/target/name").unwrap_or("");
        for _ in 0..ATTEMPTS_MAX {
            let current = guess.decode(&kinds::POD, &entry)?;
            let mut bound = current.clone();
            // The spec is parsed for `bound` alone, so that it need not be copied.
            bound.unshare(Part::Spec);
            check(&bound, binding.text("/metadata/uid"))?;

            bound.set("/spec/nodeName", node);
            binding.labels().for_each(|(key, value)| bound.set_label(key, value));
            binding.annotations().for_each(|(key, value)| bound.set_annotation(key, value));
            self.pin_images_for_node(&current, &mut bound).await?;
            self.copy_topology_labels(&mut bound).await?;
            bound.remove("/status/nominatedNodeName");
            bound.set_condition(json!({
                "type": "PodScheduled", "status": "True",
                "lastTransitionTime": time::seconds(super::now()),
            }));
            normalize(&kinds::POD, &mut bound);
            if options.dry_run {
                return Ok(bound);
            }

            let change =
                Change::new(&kinds::POD, pod, Some(&current), Some(&bound)).by(actor, None);
            // A binding adds to no quota.
            match self.transact(&change, Txn::new()).await? {
                Outcome::Done(revision) => {
                    logging::debug!(%pod, node, user = actor.user, "bound");
                    bound.set_resource_version(revision);
                    return Ok(bound);
                }
                Outcome::Changed(Some(newer)) => entry = newer,
                Outcome::Changed(None) => return Err(Status::not_found(&kinds::POD, &pod.name)),
                Outcome::Refused => entry = self.entry(&kinds::POD, pod).await?,
            }
        }

        Err(Status::modified(&kinds::POD, &pod.name))
    }
}

/// Refuses a pod that cannot be bound, with upstream's messages.
fn check(pod: &Object, uid: Option<&str>) -> Result<(), Status> {
    let name = pod.name();
    let refuse = |why: String| Err(Status::conflict_as("pods/binding", &kinds::POD, name, &why));

    if let Some(uid) = uid.filter(|uid| !uid.is_empty() && *uid != pod.uid()) {
        return refuse(format!(
            "Precondition failed: UID in precondition: {uid}, UID in object meta: {}",
            pod.uid()
        ));
    }
    if pod.is_deleting() {
        return refuse(format!("pod {name} is being deleted, cannot be assigned to a host"));
    }
    if let Some(held) = pod.text("/spec/nodeName").filter(|held| !held.is_empty()) {
        return refuse(format!("pod {name} is already assigned to node {held:?}"));
    }
    if !pod.items("/spec/schedulingGates").is_empty() {
        return refuse(format!("pod {name} has non-empty .spec.schedulingGates"));
    }
    Ok(())
}

fn validate(binding: &Object) -> Result<(), Status> {
    let mut causes = Causes::default();
    let target = &binding["target"];
    let path = Path::root("target");
    if target.get("kind").is_some_and(|kind| kind != "Node" && kind != "") {
        causes.unsupported(&path.child("kind"), &target["kind"], &["Node", "<empty>"]);
    }
    causes.name(target, "name", &path, names::dns_subdomain);
    meta::check(&kinds::POD, binding, &mut causes);

    match causes.count() {
        0 => Ok(()),
        _ => Err(Status::invalid_as("", "Binding", binding.name(), causes.into_vec())),
    }
}
