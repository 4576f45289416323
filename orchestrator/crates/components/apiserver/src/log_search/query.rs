//! The parameters of a search.

use api::Status;
use pod_logs::archive::{Key, Query, Search, nanoseconds};

use crate::route;

const LIMIT_DEFAULT: usize = 1000;
const LIMIT_MAX: usize = 1_000_000;
const CONTEXT_MAX: usize = 100;
const BUCKETS_MAX: usize = 1000;
const PATTERN_BYTES_MAX: usize = 4096;
const SELECTOR_BYTES_MAX: usize = 8192;

/// Reads and checks them, but compiles neither pattern nor selector.
pub(super) fn parse(parameters: &route::Query) -> Result<Query, Status> {
    let text = |name| parameters.get(name).unwrap_or_default().to_owned();
    let number = |name, max| {
        let read = |text: &str| text.parse::<usize>().ok().filter(|number| *number <= max);
        let refuse = || Status::bad_request(format!("{name} must be a number from 0 to {max}"));
        parameters.get(name).map(|text| read(text).ok_or_else(refuse)).transpose()
    };
    let time = |name| {
        let refuse = || Status::bad_request(format!("{name} must be a time in RFC 3339"));
        let read = |text| api::time::parse(text).map(nanoseconds).ok_or_else(refuse);
        parameters.get(name).map(read).transpose()
    };
    let refuse = || Status::bad_request("continue must be the value from the end of an answer");
    let before = parameters
        .get("continue")
        .map(|token| parse_token(token).ok_or_else(refuse))
        .transpose()?;
    let query = Query {
        grants: None,
        namespace: text("namespace"),
        pod: text("pod"),
        pod_pattern: text("podPattern"),
        uid: text("uid"),
        container: text("container"),
        owner: text("owner"),
        label_selector: text("labelSelector"),
        grep: text("grep"),
        exclude: text("exclude"),
        ignore_case: parameters.get("ignoreCase").is_some() && parameters.flag("ignoreCase"),
        level: parameters.get("level").map(str::parse).transpose().map_err(Status::bad_request)?,
        since: time("sinceTime")?,
        until: time("untilTime")?.into_iter().chain(before.map(|(time, ..)| time)).min(),
        before,
        context: number("context", CONTEXT_MAX)?.unwrap_or(0),
        limit: number("limit", LIMIT_MAX)?.unwrap_or(LIMIT_DEFAULT),
        histogram: number("histogram", BUCKETS_MAX)?.filter(|buckets| *buckets > 0),
        follow: parameters.get("follow").is_some() && parameters.flag("follow"),
    };
    if query.follow && before.is_some() {
        return Err(Status::bad_request("at most one of follow and continue may be specified"));
    }
    if query.follow && query.until.is_some() {
        return Err(Status::bad_request("at most one of follow and untilTime may be specified"));
    }
    if !query.owner.is_empty() && !query.owner.contains('/') {
        return Err(Status::bad_request("owner must be a kind and a name, as in Deployment/web"));
    }
    for (name, max) in [
        ("grep", PATTERN_BYTES_MAX),
        ("exclude", PATTERN_BYTES_MAX),
        ("podPattern", PATTERN_BYTES_MAX),
        ("labelSelector", SELECTOR_BYTES_MAX),
    ] {
        if parameters.get(name).is_some_and(|value| value.len() > max) {
            return Err(Status::bad_request(format!("{name} may have at most {max} bytes")));
        }
    }
    Ok(query)
}

/// The value of `continue` that asks for the matches before this one.
pub(super) fn token((time, stream, position): Key) -> String {
    format!("{time}.{stream}.{position}")
}

fn parse_token(text: &str) -> Option<Key> {
    let mut parts = text.splitn(3, '.');
    Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
}

/// Fails if a pattern or the selector is malformed.
pub(super) fn compile(query: Query) -> Result<(), Status> {
    Search::new(query).map(drop).map_err(Status::bad_request)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistake_is_named_and_an_empty_parameter_is_none() {
        let parsed = |text| parse(&route::Query::parse(text).expect("well formed"));
        let query = parsed("follow=&level=&untilTime=&sinceTime=1970-01-01T00:00:01.5Z");
        let query = query.expect("sound");
        assert_eq!((query.follow, query.limit, query.since), (false, 1000, Some(1_500_000_000)));
        for (text, message) in [
            ("limit=-1", "limit must be a number from 0 to 1000000"),
            ("context=101", "context must be"),
            ("level=loud", "choose one of trace, debug"),
            ("sinceTime=1h", "sinceTime must be a time"),
            ("grep=(", "unclosed group"),
            ("exclude=(", "exclude: "),
            ("podPattern=(", "podPattern: "),
            ("labelSelector=a%20b", "unable to parse requirement"),
            ("continue=1.2", "continue must be"),
            ("owner=web", "Deployment/web"),
            ("follow=true&untilTime=2026-01-01T00:00:00Z", "at most one of"),
        ] {
            let refusal = parsed(text).and_then(compile).expect_err(text);
            assert!(refusal.code == 400 && refusal.message.contains(message), "{refusal}");
        }
    }
}
