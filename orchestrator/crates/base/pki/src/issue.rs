//! The contents of each certificate, and whether the copy on disk is still valid. No files, no
//! clock. Pure.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::Range;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PublicKeyData as _, SanType,
};
use time::{Duration, OffsetDateTime};
use x509_parser::prelude::{FromDer as _, GeneralName, ParsedExtension, X509Certificate};

use super::{ADMIN, CLUSTER_CA, Names, Role};

/// A CA outlives any reasonable installation: replacing it means touching every client.
const CA_LIFE: Duration = Duration::days(3650);
/// A CA that ends within this time gets a new certificate for the same key.
const CA_RENEW_BEFORE: Duration = Duration::days(365);
/// 2026-12-01, from which a CA's life counts if the clock shows an earlier date.
const EARLIEST_PLAUSIBLE: Duration = Duration::seconds(1_796_083_200);
/// Short enough that a leaked key ages out.
const LEAF_LIFE: Duration = Duration::days(365);
/// Time for people to copy a renewed kubeconfig, and for a lone component to be restarted.
const RENEW_BEFORE: Duration = Duration::days(120);
/// Hosts whose clocks run behind still accept a fresh certificate.
pub(super) const CLOCK_SLACK: Duration = Duration::hours(1);

/// Which CA signs a role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Domain {
    Cluster,
    Store,
    FrontProxy,
}

pub(super) fn domain(role: Role) -> Domain {
    match role {
        Role::StoreServer | Role::StoreClient => Domain::Store,
        Role::FrontProxyClient => Domain::FrontProxy,
        Role::Apiserver
        | Role::ApiserverKubeletClient
        | Role::Admin
        | Role::Scheduler
        | Role::ControllerManager
        | Role::Kubelet
        | Role::KubeletServer
        | Role::Proxy => Domain::Cluster,
    }
}

/// The required contents of a leaf certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CertSpec {
    pub(super) common_name: String,
    pub(super) organisation: Option<&'static str>,
    pub(super) unit: Option<String>,
    pub(super) usage: Usage,
    pub(super) dns: Vec<String>,
    pub(super) addresses: Vec<IpAddr>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Usage {
    Server,
    Client,
}

/// Why a certificate is made.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stale {
    /// There is none yet.
    Missing,
    /// The files cannot be read as a certificate with its key.
    Unreadable,
    /// It ends soon, or has ended.
    Expiring,
    /// It lacks a name or address that is now needed, or has another subject.
    Names,
    /// Another CA signed it.
    Authority,
}

/// The certificate each role needs on a host with these names.
pub(super) fn spec(role: Role, names: &Names, api_sans: &[String]) -> CertSpec {
    let node_user = format!("system:node:{}", names.node);
    match role {
        Role::Apiserver => {
            let mut spec = server("kube-apiserver", api_names(names), api_addresses(names));
            for san in api_sans {
                match san.parse() {
                    Ok(address) => spec.addresses.push(address),
                    Err(_) => spec.dns.push(san.clone()),
                }
            }
            CertSpec { dns: sorted(spec.dns), addresses: sorted(spec.addresses), ..spec }
        }
        Role::ApiserverKubeletClient => {
            client("kube-apiserver-kubelet-client", Some("system:masters"))
        }
        Role::Admin => client(ADMIN, Some("system:masters")),
        Role::Scheduler => client("system:kube-scheduler", None),
        Role::ControllerManager => client("system:kube-controller-manager", None),
        Role::Kubelet => client(&node_user, Some("system:nodes")),
        Role::KubeletServer => CertSpec {
            organisation: Some("system:nodes"),
            ..server(&node_user, host_names(names), host_addresses(names))
        },
        Role::Proxy => client("system:kube-proxy", None),
        Role::StoreServer => server("store", host_names(names), host_addresses(names)),
        Role::StoreClient => client("root", None),
        Role::FrontProxyClient => client("front-proxy-client", None),
    }
}

fn client(common_name: &str, organisation: Option<&'static str>) -> CertSpec {
    CertSpec {
        common_name: common_name.to_owned(),
        organisation,
        unit: None,
        usage: Usage::Client,
        dns: Vec::new(),
        addresses: Vec::new(),
    }
}

fn server(common_name: &str, dns: Vec<String>, addresses: Vec<IpAddr>) -> CertSpec {
    let common_name = common_name.to_owned();
    CertSpec { common_name, organisation: None, unit: None, usage: Usage::Server, dns, addresses }
}

fn host_names(names: &Names) -> Vec<String> {
    // Linux takes any bytes for a host name; a certificate does not.
    let fits = |name: &&str| !name.is_empty() && name.is_ascii();
    sorted(
        ["localhost", &names.host, &names.node].into_iter().filter(fits).map(From::from).collect(),
    )
}

fn api_names(names: &Names) -> Vec<String> {
    let inside = [
        "kubernetes",
        "kubernetes.default",
        "kubernetes.default.svc",
        "kubernetes.default.svc.cluster.local",
    ];
    sorted(host_names(names).into_iter().chain(inside.map(str::to_owned)).collect())
}

fn host_addresses(names: &Names) -> Vec<IpAddr> {
    let loopback = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];
    sorted(names.addresses.iter().copied().chain(loopback).collect())
}

fn api_addresses(names: &Names) -> Vec<IpAddr> {
    sorted(host_addresses(names).into_iter().chain([names.api_service]).collect())
}

fn sorted<T: Ord>(mut list: Vec<T>) -> Vec<T> {
    list.sort();
    list.dedup();
    list
}

/// Why the pair on disk must be reissued, if it must. Extra names do no harm: an address that comes
/// and goes must not renew the certificate at every start.
pub(super) fn stale(
    on_disk: &(Option<String>, Option<String>),
    spec: &CertSpec,
    ca: &Ca,
    now: OffsetDateTime,
) -> Option<Stale> {
    let (Some(cert), Some(key)) = on_disk else { return Some(Stale::Missing) };
    let Some(info) = CertInfo::read(cert) else { return Some(Stale::Unreadable) };
    match KeyPair::from_pem(key) {
        Ok(key) if key.subject_public_key_info() == info.public_key => {}
        _ => return Some(Stale::Unreadable),
    }
    if info.ca_key_id.as_ref() != Some(&ca.key_id) {
        return Some(Stale::Authority);
    }
    if !info.good_for().contains(&now) {
        return Some(Stale::Expiring);
    }
    let named = info.common_name == spec.common_name
        && info.organisation.as_deref() == spec.organisation
        && info.unit == spec.unit
        && spec.dns.iter().all(|name| info.dns.contains(name))
        && spec.addresses.iter().all(|address| info.addresses.contains(address));
    (!named).then_some(Stale::Names)
}

/// Makes a certificate, and a key unless one is given. All are PEM.
pub(super) fn leaf(
    spec: &CertSpec,
    ca: &Ca,
    key: Option<&str>,
    now: OffsetDateTime,
) -> Result<(String, String), rcgen::Error> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    if let Some(organisation) = spec.organisation {
        params.distinguished_name.push(DnType::OrganizationName, organisation);
    }
    if let Some(unit) = &spec.unit {
        params.distinguished_name.push(DnType::OrganizationalUnitName, unit.as_str());
    }
    params.distinguished_name.push(DnType::CommonName, spec.common_name.as_str());
    // rustls cannot read a date before 1970, where a clock without a battery starts.
    params.not_before = (now - CLOCK_SLACK).max(OffsetDateTime::UNIX_EPOCH);
    params.not_after = now + LEAF_LIFE;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![match spec.usage {
        Usage::Server => ExtendedKeyUsagePurpose::ServerAuth,
        Usage::Client => ExtendedKeyUsagePurpose::ClientAuth,
    }];
    params.use_authority_key_identifier_extension = true;
    for name in &spec.dns {
        params.subject_alt_names.push(SanType::DnsName(name.as_str().try_into()?));
    }
    params.subject_alt_names.extend(spec.addresses.iter().map(|ip| SanType::IpAddress(*ip)));
    let key = match key {
        Some(pem) => KeyPair::from_pem(pem)?,
        None => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
    };
    let issuer = Issuer::from_params(&ca.params, &ca.key);
    Ok((params.signed_by(&key, &issuer)?.pem(), key.serialize_pem()))
}

/// Makes a CA for one client, and forgets its key. Returns the CA's certificate, the client's
/// certificate and the client's key, as PEM.
pub fn ephemeral_client(user: &str, now: OffsetDateTime) -> anyhow::Result<[String; 3]> {
    let (ca, _) = Ca::generate(&format!("{user}-ca"), now)?;
    let (certificate, key) = leaf(&client(user, None), &ca, None, now)?;
    Ok([ca.cert_pem, certificate, key])
}

/// A CA with its key: signs the leaves of its domain.
pub(super) struct Ca {
    pub(super) cert_pem: String,
    pub(super) params: CertificateParams,
    pub(super) key: KeyPair,
    key_id: Vec<u8>,
}

impl Ca {
    /// A new CA, and its key as PEM text.
    pub(super) fn generate(
        name: &str,
        now: OffsetDateTime,
    ) -> Result<(Self, String), rcgen::Error> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let params = ca_params(name);
        let cert_pem = self_signed(&params, &key, now)?;
        let key_pem = key.serialize_pem();
        let key_id = params.key_identifier(&key);
        Ok((Self { cert_pem, params, key, key_id }, key_pem))
    }

    /// Makes a new certificate for the same key and name if the present one is not valid now, or ends
    /// soon. What the CA has signed stays valid. Returns whether it made one.
    pub(super) fn renew(&mut self, now: OffsetDateTime) -> Result<bool, rcgen::Error> {
        let good =
            |info: CertInfo| (info.not_before..info.not_after - CA_RENEW_BEFORE).contains(&now);
        if CertInfo::read(&self.cert_pem).is_some_and(good) {
            return Ok(false);
        }
        let others = String::from_iter(crate::rotation::blocks(&self.cert_pem).skip(1));
        self.cert_pem = self_signed(&self.params, &self.key, now)? + &others;
        Ok(true)
    }

    /// A certificate for `successor` that this CA has signed.
    pub(super) fn cross_sign(
        &self,
        successor: &Self,
        now: OffsetDateTime,
    ) -> Result<String, rcgen::Error> {
        let mut params = with_validity(&successor.params, now);
        params.use_authority_key_identifier_extension = true;
        Ok(params.signed_by(&successor.key, &Issuer::from_params(&self.params, &self.key))?.pem())
    }

    /// Whether its certificate allows CAs below it.
    pub(super) fn allows_cas(&self) -> bool {
        CertInfo::read(&self.cert_pem).is_some_and(|info| info.path_length.is_none())
    }

    /// Parses a CA from its files; the error says what is wrong with them.
    pub(super) fn parse(name: &str, cert_pem: String, key_pem: &str) -> Result<Self, String> {
        let info = CertInfo::read(&cert_pem).ok_or("the certificate cannot be read")?;
        let key = KeyPair::from_pem(key_pem).map_err(|_| "the key cannot be read")?;
        if key.subject_public_key_info() != info.public_key {
            return Err("certificate and key do not belong together".into());
        }
        // A rotation adds `@TAG`.
        let tag = info.common_name.find('@').map_or("", |at| &info.common_name[at..]);
        let name = &format!("{name}{tag}");
        let mut params = ca_params(name);
        // A renewal keeps the limit, which the clients' copies of the certificate have too.
        if info.path_length.is_some() {
            params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        }
        if info.common_name != ca_name(name) {
            return Err(format!("it is named {:?}, not {:?}", info.common_name, ca_name(name)));
        }
        let key_id = params.key_identifier(&key);
        Ok(Self { cert_pem, params, key, key_id })
    }
}

fn self_signed(
    params: &CertificateParams,
    key: &KeyPair,
    now: OffsetDateTime,
) -> Result<String, rcgen::Error> {
    Ok(with_validity(params, now).self_signed(key)?.pem())
}

/// Clients keep copies of a CA's certificate, so it is valid at the true time also when the clock
/// is years off.
fn with_validity(params: &CertificateParams, now: OffsetDateTime) -> CertificateParams {
    let mut params = params.clone();
    params.not_before = OffsetDateTime::UNIX_EPOCH;
    params.not_after = now.max(OffsetDateTime::UNIX_EPOCH + EARLIEST_PLAUSIBLE) + CA_LIFE;
    params
}

fn ca_name(name: &str) -> String {
    format!("orchestrator-{name}")
}

pub(super) fn ca_params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, ca_name(name));
    params.is_ca = IsCa::Ca(match name.split('@').next() {
        // It will cross-sign its successor.
        Some(CLUSTER_CA) => BasicConstraints::Unconstrained,
        _ => BasicConstraints::Constrained(0),
    });
    params.key_usages = vec![
        KeyUsagePurpose::KeyCertSign,
        KeyUsagePurpose::CrlSign,
        KeyUsagePurpose::DigitalSignature,
    ];
    params
}

/// The fields of a parsed certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CertInfo {
    pub(super) common_name: String,
    pub(super) organisation: Option<String>,
    unit: Option<String>,
    path_length: Option<u32>,
    pub(super) dns: Vec<String>,
    pub(super) addresses: Vec<IpAddr>,
    pub(super) not_before: OffsetDateTime,
    pub(super) not_after: OffsetDateTime,
    pub(super) ca_key_id: Option<Vec<u8>>,
    pub(super) public_key: Vec<u8>,
}

impl CertInfo {
    /// Reads the first certificate of a PEM text.
    pub(super) fn read(pem: &str) -> Option<Self> {
        let (_, block) = x509_parser::pem::parse_x509_pem(pem.as_bytes()).ok()?;
        let (_, cert) = X509Certificate::from_der(&block.contents).ok()?;
        let mut info = Self {
            common_name: first_text(cert.subject().iter_common_name())?,
            organisation: first_text(cert.subject().iter_organization()),
            unit: first_text(cert.subject().iter_organizational_unit()),
            path_length: None,
            dns: Vec::new(),
            addresses: Vec::new(),
            not_before: cert.validity().not_before.to_datetime(),
            not_after: cert.validity().not_after.to_datetime(),
            ca_key_id: None,
            public_key: cert.public_key().raw.to_vec(),
        };
        for extension in cert.extensions() {
            match extension.parsed_extension() {
                ParsedExtension::SubjectAlternativeName(names) => {
                    names.general_names.iter().for_each(|name| info.add_name(name));
                }
                ParsedExtension::BasicConstraints(limits) => {
                    info.path_length = limits.path_len_constraint;
                }
                ParsedExtension::AuthorityKeyIdentifier(id) => {
                    info.ca_key_id = id.key_identifier.as_ref().map(|id| id.0.to_vec());
                }
                _ => {}
            }
        }
        Some(info)
    }

    /// The time in which this leaf needs no renewal.
    pub(super) fn good_for(&self) -> Range<OffsetDateTime> {
        self.not_before..self.not_after - RENEW_BEFORE
    }

    fn add_name(&mut self, name: &GeneralName<'_>) {
        match name {
            GeneralName::DNSName(name) => self.dns.push((*name).to_owned()),
            GeneralName::IPAddress(bytes) => {
                let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
                let v6 = <[u8; 16]>::try_from(*bytes).map(IpAddr::from);
                self.addresses.extend(v4.or(v6).ok());
            }
            _ => {}
        }
    }
}

fn first_text<'a>(
    mut attributes: impl Iterator<Item = &'a x509_parser::x509::AttributeTypeAndValue<'a>>,
) -> Option<String> {
    attributes.next().and_then(|attribute| attribute.as_str().ok()).map(str::to_owned)
}
