//! The answer to `/stats/usage`: lines of JSON, which the API server checks and joins. Pure.
//!
//! ```text
//! GET /stats/usage?of=pods&range=1h&now=1800000000&namespace=shop&owner=Deployment/web
//! {"namespace":"shop","pod":"web-1","uid":"…","created":…,"ended":false,"container":"app","series":{"cpu":[null,0.25,…],…}}
//! {"truncated":true}
//! ```
//!
//! `now` is the API server's clock. All nodes end their series there, whatever their own clocks say.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::history::{History, Metric, Record, Series};
use super::ring::{Range, Ring};

/// After so many bytes no further pod is added. The API server reads twice as many.
const BYTES_MAX: usize = 2 << 20;

/// What the API server asks for. An empty name selects everything.
pub(super) struct Query {
    /// The resource; any but pods and claims means the node.
    of: String,
    range: Range,
    /// The slots to report, by this node's clock.
    slots: std::ops::Range<i64>,
    namespace: String,
    name: String,
    uid: String,
    owner: String,
}

impl Query {
    /// Reads a query string that came at this node's time `now`.
    pub(super) fn parse(text: &str, now: i64) -> Result<Self, String> {
        let pairs: BTreeMap<_, _> = url::form_urlencoded::parse(text.as_bytes()).collect();
        let get = |name: &str| pairs.get(name).map(ToString::to_string).unwrap_or_default();
        let range = match get("range").as_str() {
            "" | "1h" => Range::HOUR,
            "1m" => Range::MINUTE,
            "24h" => Range::DAY,
            other => return Err(format!("range {other:?} is neither 1h nor 24h")),
        };

        // Between clocks that agree, the request's own time must not move the series by a slot.
        let agrees = |theirs: &i64| theirs.abs_diff(now) < Range::HOUR.step.unsigned_abs();
        Ok(Self {
            of: get("of"),
            range,
            slots: range.window(get("now").parse().ok().filter(agrees).unwrap_or(now)),
            namespace: get("namespace"),
            name: get("name"),
            uid: get("uid"),
            owner: get("owner"),
        })
    }

    /// The lines for the node, or for the pods or claims that are selected, the latest first. `live`
    /// holds the uids of the pods that have not ended.
    pub(super) fn report(&self, history: &History, live: &BTreeSet<String>) -> String {
        let (records, kind) = match self.of.as_str() {
            "pods" => (&history.pods, "pod"),
            "persistentvolumeclaims" => (&history.claims, "claim"),
            _ => return self.lines(&history.node, &json!({})),
        };
        let mut records = Vec::from_iter(records.iter().filter(|(uid, it)| self.selects(uid, it)));
        records.sort_by_key(|(uid, record)| Reverse((live.contains(*uid), record.updated)));

        let mut text = String::new();
        for (uid, record) in records {
            if text.len() > BYTES_MAX {
                return text + "{\"truncated\":true}\n";
            }
            let mut about = json!({
                "namespace": record.namespace, kind: record.name, "uid": uid,
                "created": record.created,
            });
            if kind == "pod" {
                about["ended"] = (!live.contains(uid)).into();
            }
            text += &self.lines(record, &about);
        }
        text
    }

    fn selects(&self, uid: &str, pod: &Record) -> bool {
        let is = |wanted: &str, own: &str| wanted.is_empty() || wanted == own;
        is(&self.namespace, &pod.namespace)
            && is(&self.name, &pod.name)
            && is(&self.uid, uid)
            && (self.owner.is_empty() || pod.owners.contains(&self.owner))
    }

    /// One line for each container that has a value in the range, and one for the rest.
    fn lines(&self, record: &Record, about: &Value) -> String {
        let mut items = BTreeMap::<&str, Value>::new();
        for series in &record.series {
            for (name, ring) in self.rings(series) {
                if self.slots.clone().any(|slot| ring.get(slot).is_some()) {
                    let values = self.slots.clone().map(|slot| ring.get(slot).map(number));
                    let item = items.entry(&series.container).or_insert_with(|| about.clone());
                    item["series"][name] = values.collect();
                }
            }
        }

        let line = |(container, mut item): (&str, Value)| {
            if !container.is_empty() {
                item["container"] = container.into();
            }
            item.to_string() + "\n"
        };
        items.into_iter().map(line).collect()
    }

    /// The rings of a series over the range, by their names in the answer. In the hour every value
    /// is its own peak.
    fn rings<'a>(&self, series: &'a Series) -> Vec<(String, &'a Ring)> {
        let name = match series.metric() {
            Metric::Cpu => "cpu",
            Metric::Memory => "memory",
            Metric::Throttling => "throttling",
            Metric::Restarts => "restarts",
            Metric::Receive => "receive",
            Metric::Transmit => "transmit",
            Metric::Disk => "disk",
            Metric::Capacity => "capacity",
        };
        if self.range != Range::DAY {
            return vec![(name.to_owned(), &series.hour)];
        }
        vec![(name.to_owned(), &series.day), (format!("{name}Max"), &series.peaks)]
    }
}

/// Shortens a value for JSON: to a whole number from 1000 on, and to five decimals below.
#[expect(clippy::cast_possible_truncation, reason = "the fraction is dropped on purpose")]
fn number(value: f32) -> Value {
    let value = f64::from(value);
    if value >= 1000.0 || value.fract() == 0.0 {
        return (value as i64).into();
    }
    ((value * 1e5).round() / 1e5).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::usage::history::tests::{NOON, pod};

    fn ask(history: &History, query: &str) -> Vec<Value> {
        let live = BTreeSet::from(["web-uid".to_owned()]);
        let text = Query::parse(query, NOON).expect("a query").report(history, &live);
        text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
    }

    fn shop() -> History {
        let mut history = History::default();
        history.node.record(NOON, "", Metric::Disk, 5e9);
        let web = history.pod(&pod("web"));
        web.owners = vec!["Deployment/web".to_owned()];
        web.record(NOON - 30, "app", Metric::Cpu, 0.1);
        web.record(NOON, "app", Metric::Cpu, 0.3);
        web.record(NOON, "", Metric::Receive, 12.0);
        history.pod(&pod("job")).record(NOON - 7200, "app", Metric::Memory, 4096.0);
        history
    }

    #[test]
    fn a_pod_has_an_item_for_each_container_and_one_for_its_network() {
        let [network, app] = &ask(&shop(), "of=pods")[..] else { panic!("two items") };
        assert_eq!((network.get("container"), &app["container"]), (None, &json!("app")));
        assert_eq!(
            (&network["series"]["receive"][239], &app["ended"]),
            (&json!(12), &json!(false))
        );
        let cpu = app["series"]["cpu"].as_array().expect("a series");
        assert_eq!(json!(cpu[236..]), json!([null, 0.1, null, 0.3]));
    }

    #[test]
    fn a_claim_has_its_last_minute() {
        let mut history = shop();
        let claim = serde_json::from_value(json!({"name": "data", "uid": "u"})).expect("metadata");
        history.claim(&claim).record(NOON - 15, "", Metric::Capacity, 9.0);
        let items = ask(&history, "of=persistentvolumeclaims&range=1m");
        let [item] = &items[..] else { panic!("{items:?}") };
        assert_eq!(item["claim"], "data");
        assert_eq!(item["series"], json!({"capacity": [null, null, 9, null]}));
    }

    #[test]
    fn pods_are_selected_by_range_name_and_owner() {
        for (query, expected) in [
            ("range=24h", "web web job"),
            ("range=24h&owner=Deployment%2Fweb", "web web"),
            ("range=24h&namespace=shop&name=job", "job"),
            ("range=24h&uid=job-uid", "job"),
            ("range=1h&name=job", ""),
            ("namespace=other", ""),
        ] {
            let items = ask(&shop(), &format!("of=pods&{query}"));
            let names = Vec::from_iter(items.iter().filter_map(|item| item["pod"].as_str()));
            assert_eq!(names.join(" "), expected, "{query}");
        }
    }

    #[test]
    fn a_series_ends_at_the_present_whatever_the_clocks_say() {
        for theirs in [NOON, NOON + 14, NOON + 3600, i64::MIN] {
            let items = ask(&shop(), &format!("now={theirs}"));
            assert_eq!(items[0]["series"]["disk"][239], 5_000_000_000_i64, "{theirs}");
        }
        assert!(ask(&shop(), &format!("now={}", NOON - 1)).is_empty());
    }

    #[test]
    fn a_long_answer_is_cut_at_its_oldest_pods() {
        let mut history = shop();
        for nth in 0..2000 {
            history.pod(&pod(&format!("job{nth}"))).record(NOON - nth, "c", Metric::Cpu, 1.0);
        }
        let items = ask(&history, "of=pods");
        assert_eq!((&items[0]["pod"], &items[2]["pod"]), (&json!("web"), &json!("job0")));
        assert_eq!(items.last(), Some(&json!({"truncated": true})));
    }
}
