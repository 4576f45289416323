//! The steps of `orchestrator rewind`, for a page to show and to confirm.
//!
//! Nothing is kept between the two requests. The second plans anew, and writes only if its steps have
//! the digest of those that were shown.

use anyhow::{Context as _, Result};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use object_model::{Object, Status};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use user_client::rewind::{Contents, Request, Step, Window, Writer};
use user_client::{Client, Error};

use crate::diff;

/// Answers `{namespace, at}` with the steps. With their `digest` too, it writes them.
pub(crate) async fn answer(client: &Client, request: &Value) -> Result<Value> {
    let namespace = request["namespace"].as_str().filter(|name| !name.is_empty());
    let at = request["at"].as_str().and_then(|at| at.parse().ok());
    let (namespace, at) = namespace.zip(at).context("expected a namespace and a time")?;

    let rewind = Request { namespace: namespace.to_owned(), at, ..Request::default() };
    let contents = user_client::rewind::read(client, &rewind).await?;
    let steps = user_client::rewind::steps(&contents);
    let digest = digest(&steps);
    if request["digest"].is_null() {
        let omissions = user_client::rewind::caveats(&contents, &steps);
        let steps = review(client, &contents, &steps).await;
        return Ok(json!({"steps": steps, "digest": digest, "omissions": omissions}));
    }
    if request["digest"] != digest {
        let why = "Nothing was written: the namespace has changed since the difference was shown.";
        return Err(Error::from(Status::new(409, "Conflict", why)).into());
    }
    let before = Window::fetch(client).await?.now;
    let mut writer = Writer::new(client, &contents);
    let results = write(&mut writer, &steps).await;
    Ok(json!({"steps": results, "warnings": writer.warnings(), "before": before.to_string()}))
}

/// Each step with its difference, and what a dry run of it says.
async fn review(client: &Client, contents: &Contents, steps: &[Step<'_>]) -> Vec<Value> {
    let mut writer = Writer::dry_run(client, contents);
    let mut reviewed = Vec::new();
    for step in steps {
        let mut entry = describe(step, writer.write(step).await.err().as_ref());
        entry["reconciler"] = step.reconciler().into();
        if step.has_difference() {
            let [before, after] = step.texts();
            entry["diff"] = diff::hunks(&before, &after);
        }
        reviewed.push(entry);
    }
    reviewed
}

/// Goes on after a refusal. Once the server is out of reach, the other steps fail untried.
async fn write(writer: &mut Writer<'_>, steps: &[Step<'_>]) -> Vec<Value> {
    let mut results = Vec::new();
    let mut failure = None;
    for step in steps.iter().filter(|step| step.is_write()) {
        if !matches!(failure, Some(Error::Unreachable { .. })) {
            failure = writer.write(step).await.err();
        }
        results.push(describe(step, failure.as_ref()));
    }
    results
}

fn describe(step: &Step<'_>, failure: Option<&Error>) -> Value {
    json!({
        "name": step.name, "action": step.action.verb(), "reason": step.reason,
        "remedy": step.remedy, "failure": failure.map(Error::message),
    })
}

/// Covers which objects are written, and their contents before and after.
fn digest(steps: &[Step<'_>]) -> String {
    let mut digest = Sha256::new();
    for step in steps.iter().filter(|step| step.is_write()) {
        let uid = step.versions.live.as_ref().map(Object::uid);
        let contents = step.contents().map(|object| object.map(Object::into_value));
        digest.update(json!([describe(step, None), uid, contents]).to_string());
    }
    URL_SAFE_NO_PAD.encode(digest.finalize())
}
