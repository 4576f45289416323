//! Certificates that are refused for their period of validity, which a wrong clock causes too.

use std::io;

use rustls::CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext};
use rustls::{AlertDescription, Error};

pub const REMEDY: &str = "check the clocks of both machines";

/// Whether either side has refused the other's certificate as expired or not valid yet.
pub fn may_cause(error: &Error) -> bool {
    matches!(
        error,
        Error::InvalidCertificate(
            Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. }
        ) | Error::AlertReceived(AlertDescription::CertificateExpired)
    )
}

/// The same for the error of a handshake.
pub fn may_cause_io(error: &io::Error) -> bool {
    error.get_ref().and_then(|inner| inner.downcast_ref()).is_some_and(may_cause)
}

/// Names the clocks in such an error. The new text leaves out the present time, which would make
/// each repetition a different warning.
pub fn explain(error: io::Error) -> io::Error {
    let cause = match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(Error::InvalidCertificate(Expired | ExpiredContext { .. })) => {
            "invalid peer certificate: certificate expired".to_owned()
        }
        Some(Error::InvalidCertificate(NotValidYet | NotValidYetContext { .. })) => {
            "invalid peer certificate: certificate not valid yet".to_owned()
        }
        Some(alert) if may_cause(alert) => alert.to_string(),
        _ => return error,
    };
    io::Error::new(error.kind(), format!("{cause}; {REMEDY}"))
}
