//! The IP families of a Service, which follow from its `ipFamilyPolicy` and the cluster's families.
//!
//! | policy | single-stack cluster | dual-stack cluster |
//! |---|---|---|
//! | `SingleStack` | one family | one family, by default the primary one |
//! | `PreferDualStack` | one family | both |
//! | `RequireDualStack` | refused | both |
//!
//! A headless Service without a selector has neither cluster IPs nor pods, so for it every cluster
//! is dual-stack.

use std::net::IpAddr;

use serde_json::json;

use super::claims::{is_headless_selectorless, needs_cluster_ip};
use super::validate::{addresses, cluster_ip_texts};
use crate::ip::{HasFamily as _, IpFamily, PerFamily};
use crate::object::Object;
use crate::validate::error::{Causes, Path};

pub(super) const FAMILIES: &str = "/spec/ipFamilies";
pub(super) const POLICY: &str = "/spec/ipFamilyPolicy";
pub(super) const SINGLE_STACK: &str = "SingleStack";
const PREFER_DUAL_STACK: &str = "PreferDualStack";
const REQUIRE_DUAL_STACK: &str = "RequireDualStack";

/// The `ipFamilies` of a Service, the primary one first.
pub fn ip_families(service: &Object) -> impl Iterator<Item = IpFamily> {
    service.items(FAMILIES).iter().filter_map(|name| IpFamily::from_name(name.as_str()?))
}

/// Completes `ipFamilyPolicy` and `ipFamilies` for a cluster of these families, or returns why it
/// cannot. `before` is the stored Service of an update.
pub fn assign_families(
    before: Option<&Object>,
    service: &mut Object,
    cluster: PerFamily<IpFamily>,
) -> Causes {
    let mut causes = Causes::default();
    let is_settled = before.is_some_and(|before| keeps_families(before, service));
    if is_settled || !needs_cluster_ip(service) || is_malformed(service) {
        return causes;
    }

    let is_unrestricted = is_headless_selectorless(service);
    if service.get(POLICY).is_none() {
        service.set(POLICY, if is_unrestricted { REQUIRE_DUAL_STACK } else { SINGLE_STACK });
    }

    check_policy(before, service, &mut causes);
    let mut families = requested_families(service, cluster, &mut causes);
    if causes.count() == 0 && !is_unrestricted {
        check_configured(service, cluster, &mut causes);
    }
    if causes.count() > 0 {
        return causes;
    }

    if families.is_empty() {
        families.push(cluster.primary());
    }
    if let [only] = families[..]
        && service.text(POLICY) != Some(SINGLE_STACK)
        && (is_unrestricted || cluster.secondary().is_some())
    {
        families.push(only.other());
    }
    service.set(FAMILIES, json!(families));
    causes
}

/// Whether an update changes nothing that the families depend on. A Service that prefers dual
/// stack then gains no address, even if the cluster has gained a family.
fn keeps_families(before: &Object, after: &Object) -> bool {
    let fields = ["/spec/type", "/spec/clusterIPs", FAMILIES, POLICY];
    fields.iter().all(|field| before.same_at(after, field))
        && (after.text(POLICY) == Some(PREFER_DUAL_STACK)
            || is_headless_selectorless(before) == is_headless_selectorless(after))
}

/// Whether validation will refuse the addresses, the families or the policy.
pub(super) fn is_malformed(service: &Object) -> bool {
    let mut causes = Causes::default();
    addresses(&service["spec"], &Path::root("spec"), &mut causes);
    causes.count() > 0
}

/// A second address or family needs a dual-stack policy, and only `SingleStack` releases it.
fn check_policy(before: Option<&Object>, service: &Object, causes: &mut Causes) {
    let path = Path::root("spec.ipFamilyPolicy");
    let policy = service.text(POLICY).unwrap_or_default();
    for (field, singular, plural) in
        [("/spec/clusterIPs", "cluster IP", "cluster IPs"), (FAMILIES, "IP family", "IP families")]
    {
        let count = service.items(field).len();
        let had_two = before.is_some_and(|before| before.items(field).len() == 2);
        if policy == SINGLE_STACK && count == 2 {
            let why = format!(
                "must be 'RequireDualStack' or 'PreferDualStack' when multiple {plural} are \
                 specified"
            );
            causes.invalid(&path, policy, &why);
        } else if policy != SINGLE_STACK && had_two && count == 1 {
            let why = format!("must be 'SingleStack' to release the secondary {singular}");
            causes.invalid(&path, policy, &why);
        }
    }
}

/// The families that the Service lists, followed by those of its further cluster IPs.
fn requested_families(
    service: &Object,
    cluster: PerFamily<IpFamily>,
    causes: &mut Causes,
) -> Vec<IpFamily> {
    let mut families = Vec::from_iter(ip_families(service));
    let texts = cluster_ip_texts(&service["spec"]);
    for (nth, text) in texts.iter().enumerate().skip(families.len()) {
        let Ok(family) = text.parse().map(IpAddr::family) else { break };
        if cluster.get(family).is_none() {
            let why = format!("{family} is not configured on this cluster");
            causes.invalid(&Path::root("spec.clusterIPs").item(nth), json!(texts), &why);
        }
        families.push(family);
    }
    families
}

/// The cluster has every family that the Service lists or requires.
fn check_configured(service: &Object, cluster: PerFamily<IpFamily>, causes: &mut Causes) {
    if service.text(POLICY) == Some(REQUIRE_DUAL_STACK) && cluster.secondary().is_none() {
        let why = "this cluster is not configured for dual-stack services";
        causes.invalid(&Path::root("spec.ipFamilyPolicy"), REQUIRE_DUAL_STACK, why);
    }
    for (nth, family) in ip_families(service).enumerate() {
        if cluster.get(family).is_none() {
            let path = Path::root("spec.ipFamilies").item(nth);
            causes.invalid(&path, family.name(), "not configured on this cluster");
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::super::claims::keep_allocated;
    use super::*;
    use IpFamily::{V4, V6};

    fn service(spec: &Value) -> Object {
        Object::from_value(json!({"spec": spec})).expect("an object")
    }

    /// The policy and the families, or the reason of the first error.
    fn assigned(cluster: &[IpFamily], before: Option<&Value>, spec: &Value) -> String {
        let cluster = PerFamily::first_of_each(cluster.iter().copied()).expect("a family");
        let before = before.map(service);
        let mut after = service(spec);
        if let Some(before) = &before {
            keep_allocated(before, &mut after);
        }

        match assign_families(before.as_ref(), &mut after, cluster).into_vec().first() {
            Some(cause) => cause.message.rsplit(": ").next().unwrap_or_default().to_owned(),
            None => {
                let families = Vec::from_iter(ip_families(&after));
                format!("{} {families:?}", after.text(POLICY).unwrap_or("-"))
            }
        }
    }

    #[test]
    fn a_new_service_gets_the_families_of_its_policy_and_its_cluster() {
        let prefer = json!({"ipFamilyPolicy": PREFER_DUAL_STACK});
        let require = json!({"ipFamilyPolicy": REQUIRE_DUAL_STACK, "ipFamilies": ["IPv6"]});
        let named = json!({"clusterIP": "fd00::9"});
        let cases: [(&[IpFamily], &Value, &str); 11] = [
            (&[V6, V4], &json!({}), "SingleStack [V6]"),
            (&[V4], &prefer, "PreferDualStack [V4]"),
            (&[V4, V6], &prefer, "PreferDualStack [V4, V6]"),
            (&[V4, V6], &require, "RequireDualStack [V6, V4]"),
            (&[V6], &require, "this cluster is not configured for dual-stack services"),
            (&[V4, V6], &named, "SingleStack [V6]"),
            (&[V4], &named, "IPv6 is not configured on this cluster"),
            (&[V6], &json!({"ipFamilies": ["IPv4"]}), "not configured on this cluster"),
            (&[V6], &json!({"clusterIP": "None"}), "RequireDualStack [V6, V4]"),
            (&[V4, V6], &json!({"clusterIP": "None", "selector": {"a": "b"}}), "SingleStack [V4]"),
            (&[V4, V6], &json!({"type": "ExternalName"}), "- []"),
        ];
        for (cluster, spec, expected) in cases {
            assert_eq!(assigned(cluster, None, spec), expected, "{spec} in {cluster:?}");
        }
    }

    #[test]
    fn a_family_is_added_or_released_only_on_request() {
        let single = json!({
            "ipFamilyPolicy": PREFER_DUAL_STACK, "ipFamilies": ["IPv4"],
            "clusterIP": "10.96.0.9", "clusterIPs": ["10.96.0.9"],
        });
        let mut dual = single.clone();
        dual["ipFamilies"] = json!(["IPv4", "IPv6"]);
        dual["clusterIPs"] = json!(["10.96.0.9", "fd00::9"]);

        for (before, spec, expected) in [
            (&single, &single, "PreferDualStack [V4]"),
            (&single, &json!({"ipFamilyPolicy": REQUIRE_DUAL_STACK}), "RequireDualStack [V4, V6]"),
            (&dual, &json!({}), "PreferDualStack [V4, V6]"),
            (&dual, &json!({"ipFamilyPolicy": SINGLE_STACK}), "SingleStack [V4]"),
            (&dual, &single, "must be 'SingleStack' to release the secondary cluster IP"),
        ] {
            assert_eq!(assigned(&[V4, V6], Some(before), spec), expected, "{before} to {spec}");
        }
    }
}
