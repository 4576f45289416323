//! Which pods a drain evicts, which it leaves, and which stop it. Pure.

use jiff::Timestamp;
use object_model::{Key, Object};

use crate::Error;

const MIRROR: &str = "kubernetes.io/config.mirror";

/// The losses that the user allows. The fields are kubectl's flags.
#[derive(Debug, Default, Clone, Copy)]
pub struct Filter {
    pub ignore_daemonsets: bool,
    pub delete_emptydir_data: bool,
    /// Evicts pods without a controller too.
    pub force: bool,
    /// The seconds after which a terminating pod is no longer waited for. 0 waits for every pod.
    pub skip_wait_for_delete_timeout: u32,
}

/// A pod on the node.
pub struct Candidate {
    pub(crate) pod: Object,
    /// The result of reading the DaemonSet that controls the pod.
    pub(crate) daemon_set: Option<Result<(), Error>>,
}

/// What becomes of the node's pods.
#[derive(Default)]
pub struct Plan {
    pub leaving: Vec<Object>,
    pub staying: Vec<Object>,
    pub warnings: Vec<(String, Key)>,
    /// The pods that stop the drain, each after its reason.
    pub refusals: Vec<(String, Key)>,
}

/// The decision about one pod. `Evict` and `Leave` may come with a warning.
#[derive(Debug, PartialEq)]
enum Verdict {
    Evict(Option<&'static str>),
    Leave(Option<&'static str>),
    Refuse(String),
}

impl Filter {
    /// Refuses no pod for what its eviction loses.
    pub const PERMISSIVE: Self = Self {
        ignore_daemonsets: true,
        delete_emptydir_data: true,
        force: true,
        skip_wait_for_delete_timeout: 0,
    };

    pub fn plan(&self, candidates: &[Candidate], now: Timestamp) -> Plan {
        let mut plan = Plan::default();
        for Candidate { pod, daemon_set } in candidates {
            let (pods, warning) = match self.judge(pod, daemon_set.clone(), now) {
                Verdict::Evict(warning) => (&mut plan.leaving, warning),
                Verdict::Leave(warning) => (&mut plan.staying, warning),
                Verdict::Refuse(why) => {
                    plan.refusals.push((format!("cannot delete {why}"), pod.key()));
                    continue;
                }
            };
            pods.push(pod.clone());
            plan.warnings.extend(warning.map(|warning| (warning.to_owned(), pod.key())));
        }
        plan
    }

    /// Decides about a pod. `daemon_set` is the result of reading the one of [`daemon_set_of`].
    fn judge(
        &self,
        pod: &Object,
        daemon_set: Option<Result<(), Error>>,
        now: Timestamp,
    ) -> Verdict {
        let refuse = |why: &str| Verdict::Refuse(why.to_owned());
        let has_empty_dir =
            pod.items("/spec/volumes").iter().any(|volume| volume["emptyDir"].is_object());
        match daemon_set {
            _ if self.is_overdue(pod, now) || pod.annotation(MIRROR).is_some() => {
                Verdict::Leave(None)
            }
            _ if is_finished(pod) => Verdict::Evict(None),
            Some(Ok(())) if self.ignore_daemonsets => {
                Verdict::Leave(Some("ignoring DaemonSet-managed Pods"))
            }
            Some(Ok(())) => refuse("DaemonSet-managed Pods (use --ignore-daemonsets to ignore)"),
            Some(Err(error)) if !self.force || error.code() != Some(404) => {
                refuse(&error.message())
            }
            _ if has_empty_dir && !self.delete_emptydir_data => {
                refuse("Pods with local storage (use --delete-emptydir-data to override)")
            }
            _ if pod.controller().is_some() => Verdict::Evict(None),
            _ if self.force => Verdict::Evict(Some("deleting Pods that declare no controller")),
            _ => refuse("Pods that declare no controller (use --force to override)"),
        }
    }

    /// Whether the pod has been terminating for too long to wait for it.
    pub(super) fn is_overdue(&self, pod: &Object, now: Timestamp) -> bool {
        let limit = i64::from(self.skip_wait_for_delete_timeout);
        limit > 0
            && pod.deletion_timestamp().is_some_and(|due| now.as_second() - due.as_second() > limit)
    }
}

/// The name of the DaemonSet that controls a pod.
pub(super) fn daemon_set_of(pod: &Object) -> Option<&str> {
    let owner = pod.controller()?;
    (owner.kind == "DaemonSet" && owner.api_version == "apps/v1").then_some(owner.name)
}

/// A line `REASON: POD, POD` for each reason.
pub fn by_reason(pods: Vec<(String, Key)>) -> Vec<String> {
    let mut reasons = Vec::new();
    let mut lines = Vec::<String>::new();
    for (reason, pod) in pods {
        match reasons.iter().position(|known| *known == reason) {
            Some(at) => lines[at] += &format!(", {pod}"),
            None => {
                lines.push(format!("{reason}: {pod}"));
                reasons.push(reason);
            }
        }
    }
    lines
}

fn is_finished(pod: &Object) -> bool {
    matches!(pod.text("/status/phase"), Some("Succeeded" | "Failed"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn each_loss_needs_its_own_flag() {
        let owner =
            json!({"apiVersion": "a", "kind": "b", "name": "c", "uid": "d", "controller": true});
        let owned = json!({"ownerReferences": [owner]});
        let scratch = json!({"volumes": [{"emptyDir": {}}]});
        let gone = || Some(Err(Error::of_response(http::StatusCode::NOT_FOUND, b"")));
        let filters = [
            Filter::default(),
            Filter { force: true, ..Filter::default() },
            Filter { delete_emptydir_data: true, ..Filter::default() },
            Filter { ignore_daemonsets: true, ..Filter::default() },
            Filter { skip_wait_for_delete_timeout: 60, ..Filter::default() },
        ];
        // A letter for each of these filters: Evict, Leave or Refuse.
        let verdicts = |pod: Value, daemon_set: Option<Result<(), Error>>| {
            let pod = Object::from_value(pod).expect("an object");
            let now = "2026-01-01T00:01:01Z".parse().expect("a time");
            let verdict =
                |filter: &Filter| format!("{:?}", filter.judge(&pod, daemon_set.clone(), now));
            String::from_iter(filters.iter().filter_map(|filter| verdict(filter).chars().next()))
        };
        assert_eq!(verdicts(json!({"metadata": owned}), None), "EEEEE");
        assert_eq!(verdicts(json!({}), None), "RERRR");
        assert_eq!(verdicts(json!({"metadata": owned, "spec": scratch}), None), "RRERR");
        assert_eq!(verdicts(json!({"spec": scratch}), None), "RRRRR");
        assert_eq!(
            verdicts(json!({"spec": scratch, "status": {"phase": "Failed"}}), None),
            "EEEEE"
        );
        assert_eq!(verdicts(json!({"metadata": owned}), Some(Ok(()))), "RRRLR");
        assert_eq!(verdicts(json!({"metadata": owned}), gone()), "RERRR");
        assert_eq!(verdicts(json!({"metadata": {"annotations": {MIRROR: ""}}}), None), "LLLLL");
        let stuck = json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}});
        assert_eq!(verdicts(stuck, None), "RERRL");
    }
}
