//! A certificate, and the time at which to renew it. Pure.

use anyhow::Context as _;
use instant_acme::CertificateIdentifier;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use x509_parser::extensions::GeneralName;

use crate::acme::digest;
use crate::acme::source::Hosts;

/// What a renewal needs to know of a certificate. Times are seconds since 1970.
#[derive(Debug, Clone, Default)]
pub(crate) struct Certificate {
    pub(crate) hosts: Hosts,
    pub(crate) not_before: i64,
    pub(crate) not_after: i64,
    /// Its name for renewal information (RFC 9773).
    pub(crate) id: Option<CertificateIdentifier<'static>>,
}

impl Certificate {
    /// The first certificate of a chain in PEM, if the key belongs to it.
    pub(crate) fn parse(chain: &str, key: &str) -> anyhow::Result<Self> {
        let der = CertificateDer::from_pem_slice(chain.as_bytes()).context("it is not PEM")?;
        // The parser's error may quote the key.
        let key =
            PrivateKeyDer::from_pem_slice(key.as_bytes()).ok().context("its key is not PEM")?;
        CertifiedKey::from_der(vec![der.clone()], key, &base::tls::provider())?;

        let (_, parsed) = x509_parser::parse_x509_certificate(&der)?;
        let names = parsed.subject_alternative_name()?;
        let names = names.iter().flat_map(|names| &names.value.general_names);
        let hosts = names.filter_map(|name| match name {
            GeneralName::DNSName(host) => Some(host.to_ascii_lowercase()),
            _ => None,
        });
        Ok(Self {
            hosts: hosts.collect(),
            not_before: parsed.validity().not_before.timestamp(),
            not_after: parsed.validity().not_after.timestamp(),
            id: CertificateIdentifier::try_from(&der).ok().map(CertificateIdentifier::into_owned),
        })
    }

    /// A time in the issuer's window that every master chooses alike, but no later than after nine
    /// tenths of the lifetime. Without a valid window, after two thirds.
    pub(crate) fn renewal_time(&self, window: Option<(i64, i64)>) -> i64 {
        let lifetime = self.not_after - self.not_before;
        let Some((start, end)) = window.filter(|(start, end)| start < end) else {
            return self.not_after - lifetime / 3;
        };

        let id = self.id.as_ref().map(ToString::to_string).unwrap_or_default();
        let spread = i64::from_str_radix(&digest(&id)[..15], 16).unwrap_or_default();
        (start + spread % (end - start)).min(self.not_after - lifetime / 10)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_read_only_with_its_own_key() {
        let made = [(); 2].map(|()| {
            rcgen::generate_simple_self_signed(["A.test".to_owned()]).expect("a certificate")
        });
        let parse = |nth: usize| {
            Certificate::parse(&made[0].cert.pem(), &made[nth].signing_key.serialize_pem())
        };
        assert_eq!(parse(0).expect("a pair").hosts, Hosts::from(["a.test".to_owned()]));
        assert!(parse(1).is_err());
        assert!(Certificate::parse("", "").is_err());
    }

    #[test]
    fn renewal_is_in_the_issuers_window_or_after_two_thirds() {
        let certificate =
            Certificate { not_before: 100, not_after: 1000, ..Certificate::default() };
        assert_eq!(certificate.renewal_time(None), 700);
        assert_eq!(certificate.renewal_time(Some((300, 300))), 700, "an empty window is invalid");
        assert!((200..300).contains(&certificate.renewal_time(Some((200, 300)))));
        assert_eq!(certificate.renewal_time(Some((2000, 3000))), 910, "it must not expire");
    }
}
