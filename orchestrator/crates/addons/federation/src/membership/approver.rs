//! Approves the signing requests of members, and binds each name to the first key that asks for it.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::json;

use super::certificate::{CSR, LABELS_ANNOTATION, MEMBER_LABEL, SIGNER, key_hash};
use super::token::JOINERS;
use super::{KEY_ANNOTATION, MEMBERS, access, parse_name, user};
use crate::hub::Hub;
use crate::member::Member;
use crate::names::{CLUSTER_PROFILE, SYSTEM_NAMESPACE};
use crate::reconcile::Reconciled;
use crate::{Api, Error};
use api::{Key, Object, bytes, x509};
use controller_runtime::WorkQueue;
use user_client::with_query;

/// The label by which a ClusterProfile names its manager.
pub(crate) const MANAGER_LABEL: &str = "x-k8s.io/cluster-manager";
const MANAGER: &str = "orchestrator";
const POLL: Duration = Duration::from_millis(100);

pub(crate) async fn run(hub: &Hub) {
    let api = &hub.api;
    let path = with_query(&CSR.list_path(None), &[("labelSelector", MEMBER_LABEL)]);
    let pending = api.project(path, |request| is_pending(&request).then_some(()));
    let queue = WorkQueue::default();
    let changes = queue.clone();
    pending.on_change(move |key, _, _| changes.add(key.clone()));
    tokio::join!(
        pending.run(),
        hub.runner.run("approver", 4, &queue, |key| Box::pin(reconcile(api, key)))
    );
}

fn is_pending(request: &Object) -> bool {
    request.items("/status/conditions").is_empty()
}

async fn reconcile(api: &Api, key: Key) -> Reconciled {
    let path = CSR.path(&key);
    let Some(mut request) = api.get(&path).await?.filter(is_pending) else { return Ok(None) };
    let verdict = match Applicant::of(&request) {
        Some(applicant) => admit(api, &applicant).await?,
        None => Verdict::Deny("this is not the request of a member".to_owned()),
    };
    let (kind, message) = match verdict {
        Verdict::Approve => ("Approved", "the name is bound to this key".to_owned()),
        Verdict::Deny(why) => ("Denied", why),
        Verdict::Bind | Verdict::Wait => return Ok(Some(POLL)),
    };
    logging::info!(request = key.name, verdict = kind, "{message}");
    request.set_condition(
        json!({"type": kind, "status": "True", "reason": "Federation", "message": message}),
    );
    api.update(&format!("{path}/approval"), request.as_value()).await?;
    Ok(None)
}

async fn admit(api: &Api, applicant: &Applicant) -> Result<Verdict, Error> {
    let profile = api.get(&CLUSTER_PROFILE.path(&Member::key(&applicant.name))).await?;
    match applicant.judge(profile.as_ref()) {
        Verdict::Bind => match bind(api, applicant, profile).await {
            Err(error) if error.reason() == "Invalid" => Ok(Verdict::Deny(error.message())),
            bound => bound.map(|_| Verdict::Wait),
        },
        Verdict::Approve if !access::is_granted(api, &applicant.name).await? => Ok(Verdict::Wait),
        verdict => Ok(verdict),
    }
}

/// A ClusterProfile that an administrator has prepared keeps its labels, and gets no others.
async fn bind(api: &Api, applicant: &Applicant, profile: Option<Object>) -> Result<Object, Error> {
    let Applicant { name, key_hash, labels, .. } = applicant;
    if let Some(mut profile) = profile {
        profile.set_annotation(KEY_ANNOTATION, key_hash);
        return api.update(&CLUSTER_PROFILE.path(&profile.key()), profile.as_value()).await;
    }
    let mut fields = json!({
        "metadata": {"labels": labels, "annotations": {KEY_ANNOTATION: key_hash}},
        "spec": {"displayName": name, "clusterManager": {"name": MANAGER}},
    });
    fields["metadata"]["labels"][MANAGER_LABEL] = MANAGER.into();
    let profile = CLUSTER_PROFILE.object(&Member::key(name), fields);
    api.create(&CLUSTER_PROFILE.list_path(Some(SYSTEM_NAMESPACE)), &profile).await
}

/// A cluster that asks for a member's certificate.
struct Applicant {
    name: String,
    key_hash: String,
    labels: BTreeMap<String, String>,
    has_token: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Approve,
    Deny(String),
    /// The name is free.
    Bind,
    /// A member of this name is being added or removed.
    Wait,
}

impl Applicant {
    /// `None` unless it asks for a member's identity alone, with a token or as that member.
    fn of(request: &Object) -> Option<Self> {
        let name = parse_name(request.label(MEMBER_LABEL)?).ok()?;
        let pem = bytes::decode(request.text("/spec/request")?).ok()?;
        let asked = x509::Request::from_pem(&pem).ok()?;
        let key_hash = key_hash(&asked.public_key);
        let labels = serde_json::from_str(request.annotation(LABELS_ANNOTATION)?).ok()?;
        let has_token = request.items("/spec/groups").iter().any(|group| group == JOINERS);
        let is_valid = request.text("/spec/signerName") == Some(SIGNER)
            && asked.common_name == user(&name, &key_hash)
            && asked.organizations == [MEMBERS]
            && asked.names.is_none()
            && (has_token || request.text("/spec/username") == Some(&asked.common_name));
        is_valid.then_some(Self { name, key_hash, labels, has_token })
    }

    fn judge(&self, profile: Option<&Object>) -> Verdict {
        let name = &self.name;
        match profile.and_then(|profile| profile.annotation(KEY_ANNOTATION)) {
            _ if profile.is_some_and(Object::is_deleting) => Verdict::Wait,
            Some(bound) if bound == self.key_hash => Verdict::Approve,
            Some(_) => Verdict::Deny(format!(
                "the name {name} is taken; choose another, or remove that member on the hub with \
                 `{}`",
                advice::elsewhere!("federation remove {}", name)
            )),
            None if self.has_token => Verdict::Bind,
            None => Verdict::Deny(format!("{name} has been removed; join again with a token")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::certificate;

    fn with_token(group: &str) -> Object {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let mut request = certificate::request("eu", group, &key, &BTreeMap::new()).unwrap();
        request["spec"]["groups"] = json!([JOINERS]);
        Object::from_value(request).unwrap()
    }

    #[test]
    fn only_a_members_own_identity_is_considered() {
        let good = with_token(MEMBERS);
        let hash = Applicant::of(&good).unwrap().key_hash;
        assert!(Applicant::of(&with_token("system:masters")).is_none());
        let is_considered = |change: &dyn Fn(&mut Object)| {
            let mut request = good.clone();
            change(&mut request);
            Applicant::of(&request).is_some()
        };
        assert!(!is_considered(&|request| request.set_label(MEMBER_LABEL, "us")));
        assert!(!is_considered(
            &|request| request.set("/spec/signerName", "kubernetes.io/kubelet-serving")
        ));
        for (sender, expected) in [(user("eu", &hash), true), (user("us", &hash), false)] {
            let renewal = |it: &mut Object| {
                it.set("/spec/groups", [MEMBERS]);
                it.set("/spec/username", sender.as_str());
            };
            assert_eq!(is_considered(&renewal), expected);
        }
    }

    #[test]
    fn a_name_belongs_to_one_key_and_only_a_token_takes_a_free_one() {
        let mut applicant = Applicant::of(&with_token(MEMBERS)).unwrap();
        let mut profile = Object::from_value(json!({"metadata": {}})).unwrap();
        assert_eq!(applicant.judge(None), Verdict::Bind);
        assert_eq!(applicant.judge(Some(&profile)), Verdict::Bind);
        profile.set_annotation(KEY_ANNOTATION, "another");
        assert!(matches!(applicant.judge(Some(&profile)), Verdict::Deny(_)));
        applicant.has_token = false;
        assert!(matches!(applicant.judge(None), Verdict::Deny(_)));
        profile.set_annotation(KEY_ANNOTATION, &applicant.key_hash);
        assert_eq!(applicant.judge(Some(&profile)), Verdict::Approve);
        profile.set("/metadata/deletionTimestamp", "2026-01-01T00:00:00Z");
        assert_eq!(applicant.judge(Some(&profile)), Verdict::Wait);
    }
}
