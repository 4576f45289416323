//! Whether a member connects from an address that its certificate names. Where clients and members
//! share an authority, this keeps a client's certificate from opening the peer port elsewhere.

use std::net::IpAddr;

use hickory_resolver::TokioResolver;
use hickory_resolver::proto::rr::RData;
use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};

/// etcd's rule: a certificate without names passes; otherwise it has the address, a name that resolves
/// to it, or a name that it resolves to.
pub(super) async fn check(certificate: &CertificateDer<'_>, from: IpAddr) -> Result<(), String> {
    let (addresses, names) = alternative_names(certificate).ok_or("x509: malformed certificate")?;
    if addresses.contains(&from) || (addresses.is_empty() && names.is_empty()) {
        return Ok(());
    }
    if names.is_empty() {
        let valid: Vec<String> = addresses.iter().map(ToString::to_string).collect();
        return Err(format!("x509: certificate is valid for {}, not {from}", valid.join(", ")));
    }
    for name in names.iter().filter(|name| !name.starts_with("*.")) {
        let found = tokio::net::lookup_host((name.as_str(), 0)).await;
        if found.is_ok_and(|mut found| found.any(|address| address.ip() == from)) {
            return Ok(());
        }
    }
    let hosts = reverse_lookup(from).await.unwrap_or_default();
    if hosts.iter().any(|host| names.iter().any(|name| covers(name, host))) {
        return Ok(());
    }
    Err(format!("tls: \"{from}\" does not match any of DNSNames {names:?}"))
}

fn covers(name: &str, host: &str) -> bool {
    let host = host.trim_end_matches('.');
    name == host || (name.starts_with("*.") && host.ends_with(&name[1..]))
}

fn alternative_names(certificate: &CertificateDer<'_>) -> Option<(Vec<IpAddr>, Vec<String>)> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let mut addresses = Vec::new();
    let mut names = Vec::new();
    for name in parsed
        .subject_alternative_name()
        .ok()?
        .iter()
        .flat_map(|extension| &extension.value.general_names)
    {
        match *name {
            GeneralName::DNSName(name) => names.push(name.to_owned()),
            GeneralName::IPAddress(&[a, b, c, d]) => addresses.push(IpAddr::from([a, b, c, d])),
            GeneralName::IPAddress(bytes) => {
                addresses.push(IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).to_canonical());
            }
            _ => {}
        }
    }
    Some((addresses, names))
}

async fn reverse_lookup(address: IpAddr) -> Option<Vec<String>> {
    let resolver = TokioResolver::builder_tokio().ok()?.build().ok()?;
    let found = resolver.reverse_lookup(address).await.ok()?;
    let hosts = found.answers().iter().filter_map(|record| match &record.data {
        RData::PTR(host) => Some(host.0.to_ascii()),
        _ => None,
    });
    Some(hosts.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_certificate_names_where_its_member_is() {
        let from_loopback = async |names: &[&str]| {
            let names: Vec<String> = names.iter().map(ToString::to_string).collect();
            let made = rcgen::generate_simple_self_signed(names).expect("a certificate");
            check(made.cert.der(), [127, 0, 0, 1].into()).await
        };
        for names in [&[][..], &["::1", "127.0.0.1"], &["127.0.0.2", "localhost"]] {
            assert_eq!(from_loopback(names).await, Ok(()), "{names:?}");
        }
        let refused = from_loopback(&["127.0.0.2"]).await.expect_err("another address");
        assert_eq!(refused, "x509: certificate is valid for 127.0.0.2, not 127.0.0.1");
        assert!(covers("*.etcd.test", "a.etcd.test.") && !covers("*.etcd.test", "aetcd.test."));
    }
}
