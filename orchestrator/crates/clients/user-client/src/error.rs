//! Why a request failed.

use kube::client::AuthError;
use serde_json::{Value, json};

/// Prints as kubectl's errors do, but for the `error: ` that kubectl puts before [`Error::Other`].
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// The server's `Status` object.
    #[error("{}", as_kubectl(.0))]
    Status(Box<Value>),
    /// No answer, or only a part of it.
    #[error("Unable to connect to the server {server}: {cause}")]
    Unreachable { server: String, cause: String },
    #[error("{0}")]
    Other(String),
}

impl Error {
    /// The failure that a response stands for. A proxy's page is no `Status`, and gets one.
    pub fn of_response(code: http::StatusCode, body: &[u8]) -> Self {
        let status = serde_json::from_slice::<Value>(body).ok();
        let mut status = status.filter(|status| status["kind"] == "Status").unwrap_or_else(|| {
            let text = String::from_utf8_lossy(&body[..body.len().min(2048)]);
            let name = code.canonical_reason().unwrap_or_default();
            let message = match text.trim() {
                _ if code == 404 => "the server could not find the requested resource",
                "" => name,
                text => text,
            };
            status_object(code.as_u16(), &name.replace(' ', ""), message)
        });
        status["code"] = code.as_u16().into();
        Self::Status(Box::new(status))
    }

    /// The HTTP status, if the server has answered.
    pub fn code(&self) -> Option<u16> {
        let Self::Status(status) = self else { return None };
        status["code"].as_u64()?.try_into().ok()
    }

    /// The server's reason, such as `NotFound`, or else nothing.
    pub fn reason(&self) -> &str {
        let Self::Status(status) = self else { return "" };
        status["reason"].as_str().unwrap_or_default()
    }

    /// Whether the server gives a cause with this reason, such as `FieldManagerConflict`.
    pub fn has_cause(&self, reason: &str) -> bool {
        let Self::Status(status) = self else { return false };
        let mut causes = status["details"]["causes"].as_array().into_iter().flatten();
        causes.any(|cause| cause["reason"] == reason)
    }

    /// Whether the authorizer has refused a plain path: the details name no resource. A proxy's
    /// refusal has no details.
    pub fn is_forbidden_path(&self) -> bool {
        let Self::Status(status) = self else { return false };
        let details = status["details"].as_object();
        self.code() == Some(403) && details.is_some_and(|details| !details.contains_key("kind"))
    }

    /// The message, without the reason.
    pub fn message(&self) -> String {
        let Self::Status(status) = self else { return self.to_string() };
        status["message"].as_str().unwrap_or_default().to_owned()
    }

    /// The failure as a `Status` object. That of a server out of reach has the code 502.
    pub fn to_status(&self) -> Value {
        match self {
            Self::Status(status) => (**status).clone(),
            Self::Unreachable { .. } => status_object(502, "BadGateway", &self.to_string()),
            Self::Other(message) => status_object(500, "InternalError", message),
        }
    }
}

impl From<object_model::Status> for Error {
    fn from(status: object_model::Status) -> Self {
        Self::Status(Box::new(status_object(status.code, status.reason, &status.message)))
    }
}

/// The innermost cause, which is the one that says what happened.
pub(crate) fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let chain = std::iter::successors(Some(error), |error| error.source());
    redacted(error).or_else(|| chain.last().map(ToString::to_string)).unwrap_or_default()
}

/// The text of an error, without the user's credentials.
pub(crate) fn describe(error: &kube::Error) -> String {
    redacted(error).unwrap_or_else(|| error.to_string())
}

/// Describes an error of kube's YAML parser by its line and column. Its own text quotes the input.
pub(crate) fn invalid_at(place: Option<(u64, u64)>) -> String {
    match place {
        Some((line, column)) => format!("invalid at line {line} column {column}"),
        None => "invalid".to_owned(),
    }
}

/// Other words for an error that would quote a key, or the variables or output of an exec plugin.
fn redacted(error: &(dyn std::error::Error + 'static)) -> Option<String> {
    match error.downcast_ref() {
        Some(AuthError::AuthExecParse(error)) => {
            let place = error.location().map(|at| (at.line(), at.column()));
            Some(format!("the output of the exec plugin is {}", invalid_at(place)))
        }
        Some(AuthError::AuthExecRun { out, .. }) => {
            let complaint = String::from_utf8_lossy(&out.stderr);
            Some(format!("the exec plugin failed ({}) {complaint}", out.status).trim().to_owned())
        }
        _ if error.is::<base::redact::PemError>() => {
            Some("the client certificate or key is not PEM".into())
        }
        _ => redacted(error.source()?),
    }
}

fn status_object(code: u16, reason: &str, message: &str) -> Value {
    json!({
        "kind": "Status", "apiVersion": "v1", "status": "Failure",
        "code": code, "reason": reason, "message": message,
    })
}

fn as_kubectl(status: &Value) -> String {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let message = text(&status["message"]);
    let details = &status["details"];
    let cause = |cause: &Value| format!("{}: {}", text(&cause["field"]), text(&cause["message"]));
    let mut causes = Vec::from_iter(details["causes"].as_array().into_iter().flatten().map(cause));
    causes.dedup();
    match text(&status["reason"]).as_str() {
        "" => format!("Error from server: {message}"),
        "Unauthorized" => format!("error: You must be logged in to the server ({message})"),
        "Invalid" if details["kind"].is_string() && !causes.is_empty() => {
            let kind = text(&details["kind"]);
            let name = text(&details["name"]);
            let list = if causes.len() > 1 { "\n* " } else { "" };
            format!("The {kind} {name:?} is invalid: {list}{}", causes.join("\n* "))
        }
        reason => format!("Error from server ({reason}): {message}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn printed(code: u16, body: &str) -> String {
        Error::of_response(code.try_into().unwrap(), body.as_bytes()).to_string()
    }

    #[test]
    fn a_forbidden_path_differs_from_a_forbidden_resource() {
        let refusal = |body: &str| Error::of_response(http::StatusCode::FORBIDDEN, body.as_bytes());
        let denied =
            |resource| object_model::Status::denied("no", "", resource, "").to_value().to_string();
        assert!(refusal(&denied("")).is_forbidden_path());
        assert!(!refusal(&denied("pods")).is_forbidden_path());
        assert!(!refusal("a proxy's page").is_forbidden_path());
    }

    #[test]
    fn failures_read_as_kubectls() {
        let missing = r#"{"kind":"Status","reason":"NotFound","message":"pods \"a\" not found"}"#;
        assert_eq!(printed(404, missing), "Error from server (NotFound): pods \"a\" not found");
        let invalid = r#"{"kind":"Status","reason":"Invalid","details":{"kind":"Pod","name":"a",
            "causes":[{"field":"x","message":"Required value"},{"field":"y","message":"Too long"}]}}"#;
        let expected = "The Pod \"a\" is invalid: \n* x: Required value\n* y: Too long";
        assert_eq!(printed(422, invalid), expected);
        assert_eq!(printed(502, "no upstream\n"), "Error from server (BadGateway): no upstream");
    }

    #[test]
    fn the_output_of_an_exec_plugin_is_not_quoted() {
        let parsed = kube::config::Kubeconfig::from_yaml("{token: hunter2");
        let Err(kube::config::KubeconfigError::Parse(invalid)) = parsed else { panic!("parsed") };
        let error = kube::Error::Auth(AuthError::AuthExecParse(invalid));
        for message in [describe(&error), root_cause(&error)] {
            assert!(message.contains("line 1") && !message.contains("hunter2"), "{message}");
        }
    }
}
