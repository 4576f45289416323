//! Joins the program of a container that `run` or `debug` has just started.

use anyhow::Result;
use api::Object;
use http_body_util::BodyExt as _;
use serde_json::Value;
use user_client::{Client, with_query};

use super::session::Refused;
use super::{Container, Streams, has_terminal, terminal};
use crate::print;

impl Container<'_> {
    /// Prints what it has written so far and, if it runs in `pod`, copies its streams until it ends.
    pub(crate) async fn attach(
        &self,
        pod: &Object,
        stdin: bool,
        tty: bool,
        quiet: bool,
    ) -> Result<()> {
        let log = with_query(&format!("{}/log", self.path), &[("container", &self.name)]);
        // An attached client gets only what is written from then on.
        let printed = print_log(self.client, &log, 0).await?;
        if !container_state(pod, &self.name)["running"].is_object() {
            return Ok(());
        }
        let tty = has_terminal(tty, quiet);
        if !quiet {
            print::note(
                "All commands and output from this session will be recorded in container logs, \
                 including credentials and sensitive information passed through the command \
                 prompt.\nIf you don't see a command prompt, try pressing enter.",
            );
        }

        // The container may have exited meanwhile. If the kubelet knows, it refuses the connection.
        // If not, the refusal comes in the session.
        let refusal = match self.connect(&[], stdin, tty).await {
            Ok(session) => match session.run(Streams::standard()?).await {
                Ok(_) => return Ok(()),
                Err(error) => error.downcast::<Refused>()?.0,
            },
            Err(error) => error.message(),
        };
        print::note(&format!(
            "warning: couldn't attach to pod/{}, falling back to streaming logs: {refusal}",
            pod.name()
        ));
        let followed_log = with_query(&log, &[("follow", "true")]);
        let printing = print_log(self.client, &followed_log, printed);
        let result = if tty { terminal::until_signal(printing).await } else { printing.await };
        result.map(drop)
    }
}

/// The `state` of an ordinary or ephemeral container; null before it has a status.
pub(crate) fn container_state<'a>(pod: &'a Object, name: &str) -> &'a Value {
    let lists = ["/status/containerStatuses", "/status/ephemeralContainerStatuses"];
    let mut statuses = lists.into_iter().flat_map(|list| pod.items(list));
    statuses.find(|status| status["name"] == name).map_or(&Value::Null, |status| &status["state"])
}

/// Prints a log but for its first `skipped` bytes, and returns its length.
async fn print_log(client: &Client, path: &str, skipped: usize) -> Result<usize> {
    let mut body = client.open(http::Request::get(path).body(bytes::Bytes::new())?).await?;
    let mut length = 0;
    while let Some(frame) = body.frame().await {
        let bytes = frame.map_err(|error| client.error(&error))?.into_data().unwrap_or_default();
        print::out(bytes.get(skipped.saturating_sub(length)..).unwrap_or_default())?;
        length += bytes.len();
    }
    Ok(length)
}
