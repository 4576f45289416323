//! The errors of `object_store`, each in one line, and whether they pass by themselves.

use object_store::RetryError;
use object_store::client::{HttpError, HttpErrorKind};

const NOT_IMPLEMENTED: u16 = 501;

/// A request that has failed.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub(crate) struct Failure {
    text: String,
    /// S3's error code, if the server has sent one.
    code: Option<String>,
    pub(crate) is_passing: bool,
    /// The server forbids the request.
    pub(crate) is_refusal: bool,
}

/// Whether the server has answered with one of these error codes.
pub(super) fn has_code(error: &anyhow::Error, codes: &[&str]) -> bool {
    let code = error.downcast_ref::<Failure>().and_then(|failure| failure.code.as_deref());
    code.is_some_and(|code| codes.contains(&code))
}

/// An error of the client in one line. Its causes repeat each other, and servers answer in XML.
pub(super) fn plain(error: impl std::error::Error) -> anyhow::Error {
    let mut text = error.to_string();
    let mut status = None;
    let mut is_cut_off = false;
    for cause in std::iter::successors(error.source(), |cause| cause.source()) {
        status = status.or_else(|| Some(cause.downcast_ref::<RetryError>()?.status()?.as_u16()));
        let transport = cause.downcast_ref().map(HttpError::kind);
        is_cut_off |= transport.is_some_and(|kind| kind != HttpErrorKind::InvalidRequest);

        let cause = cause.to_string();
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }

    let element = |name: &str| {
        let (_, rest) = text.split_once(&format!("<{name}>"))?;
        Some(rest.split_once('<')?.0)
    };
    let code = element("Code").map(str::to_owned);

    let is_passing = match status {
        Some(NOT_IMPLEMENTED) => false,
        Some(408 | 429 | 500..) => true,
        // S3 sends this one with the status 400.
        Some(_) => code.as_deref() == Some("RequestTimeout"),
        // A refused certificate looks like any other failure to connect, but no wait mends it.
        None => is_cut_off && !text.contains("invalid peer certificate"),
    };
    // Servers differ in the status with which they protect a locked object.
    let is_refusal = !is_passing && matches!(status, Some(400 | 403 | 405 | 409));

    let text = match (&code, element("Message")) {
        (Some(code), Some(message)) => format!("the server answers {code}: {message}"),
        _ => text.split_whitespace().collect::<Vec<_>>().join(" "),
    };
    Failure { text, code, is_passing, is_refusal }.into()
}
