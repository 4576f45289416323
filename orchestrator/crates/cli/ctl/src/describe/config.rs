//! Describes namespaces with their quotas and limits, and the objects that configure pods.

use std::collections::BTreeSet;

use api::Quantity;
use api::quantity::Format;
use serde_json::Value;
use user_client::{Error, escape};

use super::page::{ANNOTATIONS, LABELS, NAME, NAMESPACE, Page, or, strings};
use crate::get::reader::Reader;
use crate::print::{entries, items, text};

pub(super) async fn namespace(page: &mut Page, it: &Value, reader: &Reader) -> Result<(), Error> {
    let path = format!("/api/v1/namespaces/{}", escape(text(&it["metadata"]["name"])));
    let quotas = reader.list(&format!("{path}/resourcequotas")).await?;
    let ranges = reader.list(&format!("{path}/limitranges")).await?;
    page.lines(it, &[NAME, LABELS, ANNOTATIONS, "Status:\t{status.phase}"]);
    conditions(page, it);
    page.line(if quotas.is_empty() { "\nNo resource quota." } else { "\nResource Quotas" });
    for quota in &quotas {
        page.lines(quota, &["  Name:\t{metadata.name}"]);
        scopes(page, quota, "  Scopes", "  *");
        page.line("  Resource\tUsed\tHard\n  --------\t---\t---");
        for (name, hard) in entries(&quota["status"]["hard"]) {
            let used = or(text(&quota["status"]["used"][name]), "0");
            page.line(&format!("  {name}\t{used}\t{}", text(hard)));
        }
    }
    if ranges.is_empty() {
        page.line("\nNo LimitRange resource.");
    } else {
        page.line("\nResource Limits");
        limits(page, &ranges, " ");
    }
    Ok(())
}

pub(super) fn quota(page: &mut Page, quota: &Value) {
    page.lines(quota, &[NAME, NAMESPACE]);
    scopes(page, quota, "Scopes", " *");
    page.line("Resource\tUsed\tHard\n--------\t----\t----");
    for (name, hard) in entries(&quota["status"]["hard"]) {
        let hard = text(hard);
        let used = &quota["status"]["used"][name];
        let format = if hard.ends_with('i') { Format::Binary } else { Format::Decimal };
        let used = Quantity::from_json(used).unwrap_or_default().to_text(format);
        page.line(&format!("{name}\t{used}\t{hard}"));
    }
}

pub(super) fn limit_range(page: &mut Page, range: &Value) {
    page.lines(range, &[NAME, NAMESPACE]);
    limits(page, std::slice::from_ref(range), "");
}

pub(super) fn config_map(page: &mut Page, map: &Value) {
    page.lines(map, &[NAME, NAMESPACE, LABELS, ANNOTATIONS, "\nData\n===="]);
    for (key, value) in entries(&map["data"]) {
        page.line(&format!("{key}:\n----\n{}\n", text(value)));
    }
    page.line("\nBinaryData\n====");
    for (key, value) in entries(&map["binaryData"]) {
        page.line(&format!("{key}: {} bytes", decode(value).len()));
    }
    page.line("");
}

/// Shows only the sizes of the values, except for the token of a service account.
pub(super) fn secret(page: &mut Page, secret: &Value) {
    page.lines(secret, &[NAME, NAMESPACE, LABELS, ANNOTATIONS, "\nType:\t{type}", "\nData\n===="]);
    for (key, value) in entries(&secret["data"]) {
        let value = decode(value);
        page.line(&match (text(&secret["type"]), key.as_str()) {
            ("kubernetes.io/service-account-token", "token") => {
                format!("{key}:\t{}", String::from_utf8_lossy(&value))
            }
            _ => format!("{key}:\t{} bytes", value.len()),
        });
    }
}

pub(super) fn priority_class(page: &mut Page, class: &Value) {
    page.lines(
        class,
        &[
            NAME,
            "Value:\t{value|0}",
            "GlobalDefault:\t{globalDefault|false}",
            "PreemptionPolicy:\t{preemptionPolicy}",
            "Description:\t{description}",
            "Annotations:\t{metadata.annotations:pairs|<none>}",
        ],
    );
}

/// Conditions with their times and messages.
pub(super) fn conditions(page: &mut Page, object: &Value) {
    page.section(
        &[
            "Conditions:",
            "  Type\tStatus\tLastTransitionTime\tReason\tMessage",
            "  ----\t------\t------------------\t------\t-------",
        ],
        &object["status"]["conditions"],
        "  {type}\t{status}\t{lastTransitionTime:time}\t{reason}\t{message}",
    );
}

fn scopes(page: &mut Page, quota: &Value, title: &str, bullet: &str) {
    let mut scopes = strings(&quota["spec"]["scopes"]);
    scopes.sort_unstable();
    if !scopes.is_empty() {
        page.line(&format!("{title}:\t{}", scopes.join(", ")));
    }
    for scope in scopes {
        let meaning = match scope {
            "Terminating" => {
                "have an active deadline. These pods have a limited lifespan on a node before \
                 being actively terminated by the system."
            }
            "NotTerminating" => {
                "do not have an active deadline. These pods usually include long running pods \
                 whose container command is not expected to terminate."
            }
            "BestEffort" => {
                "do not have resource requirements set. These pods have a best effort quality of \
                 service."
            }
            "NotBestEffort" => {
                "have at least one resource requirement set. These pods have a burstable or \
                 guaranteed quality of service."
            }
            _ => continue,
        };
        page.line(&format!("{bullet} Matches all pods that {meaning}"));
    }
}

fn limits(page: &mut Page, ranges: &[Value], indent: &str) {
    const BOUNDS: [&str; 5] = ["min", "max", "defaultRequest", "default", "maxLimitRequestRatio"];
    let heading =
        "Type\tResource\tMin\tMax\tDefault Request\tDefault Limit\tMax Limit/Request Ratio";
    page.line(&format!("{indent}{heading}\n{indent}{}", heading.replace(|c| c != '\t', "-")));
    for limit in ranges.iter().flat_map(|range| items(&range["spec"]["limits"])) {
        let names = BOUNDS.iter().flat_map(|bound| entries(&limit[bound])).map(|(name, _)| name);
        for name in BTreeSet::from_iter(names) {
            let bounds = BOUNDS.map(|bound| or(text(&limit[bound][name]), "-")).join("\t");
            page.line(&format!("{indent}{}\t{name}\t{bounds}", text(&limit["type"])));
        }
    }
}

fn decode(base64: &Value) -> Vec<u8> {
    api::bytes::decode(text(base64)).unwrap_or_default()
}
