//! Handshakes in memory: who is let in, and what happens when files change under a running server.

use std::path::PathBuf;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose,
    RevokedCertParams, SerialNumber, SigningKey as _,
};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, RootCertStore, ServerConnection};
use store_config::PeerTlsConfig;
use tempfile::TempDir;
use x509_parser::asn1_rs::Any;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;

use super::*;

/// An authority that signs whatever a test needs.
struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
    der: CertificateDer<'static>,
}

/// A client's chain and key.
type Shown = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

impl Authority {
    fn new(name: &str) -> Self {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let mut params = CertificateParams::new(Vec::new()).expect("parameters");
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let certificate = params.self_signed(&key).expect("a CA");
        let (pem, der) = (certificate.pem(), certificate.der().clone());
        Self { issuer: Issuer::new(params, key), pem, der }
    }

    fn sign(&self, host: &str, change: impl FnOnce(&mut CertificateParams)) -> (String, String) {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let mut params = CertificateParams::new(vec![host.to_owned()]).expect("parameters");
        params.distinguished_name.push(DnType::CommonName, format!("user of {host}"));
        change(&mut params);
        let certificate = params.signed_by(&key, &self.issuer).expect("a certificate");
        (certificate.pem(), key.serialize_pem())
    }

    fn client(&self, host: &str, change: impl FnOnce(&mut CertificateParams)) -> Shown {
        use rustls::pki_types::pem::PemObject;
        let (certificate, key) = self.sign(host, |params| {
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
            change(params);
        });
        let chain = vec![CertificateDer::from_pem_slice(certificate.as_bytes()).expect("PEM")];
        (chain, PrivateKeyDer::from_pem_slice(key.as_bytes()).expect("PEM"))
    }

    /// The same as [`Self::client`] in a certificate of version 1: without the mark of a version,
    /// which comes first, and without extensions, which come last.
    fn old_client(&self, change: impl FnOnce(&mut CertificateParams)) -> Shown {
        let (chain, key) = self.client("one", change);
        let (_, parsed) = X509Certificate::from_der(&chain[0]).expect("a certificate");
        let mut rest = Any::from_der(parsed.tbs_certificate.as_ref()).expect("a sequence").1.data;
        let mut parts = Vec::new();
        while !rest.is_empty() {
            let (after, _) = Any::from_der(rest).expect("an element");
            parts.push(&rest[..rest.len() - after.len()]);
            rest = after;
        }
        let signed = sequence(&parts[1..parts.len() - 1].concat());
        let signature = self.issuer.key().sign(&signed).expect("signed");
        // A string of bits begins with how many of its last byte do not count.
        let signature = element(3, &[&[0], signature.as_slice()].concat());
        let algorithm = parts[2].to_vec();
        let certificate = sequence(&[signed, algorithm, signature].concat());
        (vec![certificate.into()], key)
    }

    fn revoke(&self, serials: &[u64]) -> String {
        let now = time::OffsetDateTime::now_utc();
        let entry = |serial: &u64| RevokedCertParams {
            serial_number: SerialNumber::from(*serial),
            revocation_time: now,
            reason_code: None,
            invalidity_date: None,
        };
        let params = CertificateRevocationListParams {
            this_update: now,
            next_update: now + time::Duration::days(1),
            crl_number: SerialNumber::from(1u64),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(entry).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        params.signed_by(&self.issuer).expect("a list").pem().expect("PEM")
    }
}

/// An element of DER, up to 64 KiB long.
fn element(tag: u8, content: &[u8]) -> Vec<u8> {
    let [high, low] = u16::try_from(content.len()).expect("short").to_be_bytes();
    let head = match (high, low) {
        (0, 0..0x80) => vec![tag, low],
        (0, _) => vec![tag, 0x81, low],
        _ => vec![tag, 0x82, high, low],
    };
    [head.as_slice(), content].concat()
}

fn sequence(content: &[u8]) -> Vec<u8> {
    element(0x30, content)
}

/// A server with files, and the authority of both sides.
struct Bench {
    dir: TempDir,
    authority: Authority,
    config: TlsConfig,
}

impl Bench {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a temporary folder can be made");
        let authority = Authority::new("main");
        let mut config = TlsConfig::new(dir.path().join("cert"), dir.path().join("key"));
        config.client_ca_file = Some(dir.path().join("ca"));
        let bench = Self { dir, authority, config };
        bench.write("ca", &bench.authority.pem);
        bench.renew(&bench.authority.sign("localhost", |_| ()));
        bench
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        // A new file each time, as renewals make it.
        let path = self.dir.path().join(name);
        let fresh = self.dir.path().join(format!("{name}.new"));
        std::fs::write(&fresh, text).expect("it can be written");
        std::fs::rename(&fresh, &path).expect("it can be renamed");
        path
    }

    fn renew(&self, (certificate, key): &(String, String)) {
        self.write("cert", certificate);
        self.write("key", key);
    }

    fn tls(&self) -> Tls {
        Tls::load(&self.config, PeerRules::default(), None).expect("the files are sound")
    }
}

/// A client that trusts `ca` and shows `shown`, whether or not the key is the certificate's.
fn client(ca: &CertificateDer<'static>, shown: Option<Shown>) -> ClientConfig {
    let mut roots = RootCertStore::empty();
    roots.add(ca.clone()).expect("a CA");
    let provider = Arc::new(provider(&[]));
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_root_certificates(roots);
    match shown {
        Some((chain, key)) => {
            let key = provider.key_provider.load_private_key(key).expect("a key");
            let shown = SingleCertAndKey::from(CertifiedKey::new(chain, key));
            builder.with_client_cert_resolver(Arc::new(shown))
        }
        None => builder.with_no_client_auth(),
    }
}

/// Shakes hands in memory; what the server says of the client, or why either side refuses.
fn shake(tls: &Tls, client: ClientConfig) -> Result<Option<PeerCertificate>, Error> {
    let name = ServerName::try_from("localhost").expect("a name");
    let mut client = ClientConnection::new(Arc::new(client), name).expect("a client");
    let mut server = ServerConnection::new(tls.current().config(&[])).expect("a server");
    for _ in 0..10 {
        let mut wire = Vec::new();
        while client.wants_write() {
            client.write_tls(&mut wire).expect("memory takes everything");
        }
        let mut rest = wire.as_slice();
        while !rest.is_empty() {
            server.read_tls(&mut rest).expect("memory gives everything");
            server.process_new_packets()?;
        }
        let mut wire = Vec::new();
        while server.wants_write() {
            server.write_tls(&mut wire).expect("memory takes everything");
        }
        let mut rest = wire.as_slice();
        while !rest.is_empty() {
            client.read_tls(&mut rest).expect("memory gives everything");
            client.process_new_packets()?;
        }
    }
    assert!(!server.is_handshaking(), "ten rounds are enough for any handshake");
    Ok(server.peer_certificates().and_then(PeerCertificate::new))
}

use rustls::{CertificateError, Error};

fn refused(tls: &Tls, client: ClientConfig) -> CertificateError {
    match shake(tls, client) {
        Err(Error::InvalidCertificate(error)) => error,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_client_of_the_authority_is_let_in_and_known_by_name() {
    let bench = Bench::new();
    let tls = bench.tls();
    let shown = bench.authority.client("one", |_| ());
    let peer = shake(&tls, client(&bench.authority.der, Some(shown))).expect("let in");
    assert_eq!(peer.expect("a certificate").common_name(), Some("user of one"));
    let nameless = bench.authority.client("one", |params| {
        params.distinguished_name = rcgen::DistinguishedName::new();
    });
    let peer = shake(&tls, client(&bench.authority.der, Some(nameless))).expect("let in");
    assert_eq!(peer.expect("a certificate").common_name(), None);
}

#[test]
fn a_self_signed_certificate_in_the_bundle_lets_its_owner_in() {
    let own = |change: fn(&mut CertificateParams)| {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let mut params = CertificateParams::new(Vec::new()).expect("parameters");
        params.distinguished_name.push(DnType::CommonName, "root");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        change(&mut params);
        let certificate = params.self_signed(&key).expect("a certificate");
        let key = PrivateKeyDer::try_from(key.serialize_der()).expect("a key");
        (certificate.pem(), (vec![certificate.der().clone()], key))
    };
    let bench = Bench::new();
    let (pem, shown) = own(|_| ());
    bench.write("ca", &pem);
    let peer = shake(&bench.tls(), client(&bench.authority.der, Some(shown))).expect("let in");
    assert_eq!(peer.expect("a certificate").common_name(), Some("root"));
    let (_, stranger) = own(|_| ());
    refused(&bench.tls(), client(&bench.authority.der, Some(stranger)));

    let (pem, expired) = own(|params| params.not_after = rcgen::date_time_ymd(2020, 1, 2));
    bench.write("ca", &pem);
    refused(&bench.tls(), client(&bench.authority.der, Some(expired)));
    let (pem, server) = own(|params| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    });
    bench.write("ca", &pem);
    refused(&bench.tls(), client(&bench.authority.der, Some(server)));
}

#[test]
fn clients_that_are_not_let_in() {
    let mut bench = Bench::new();
    bench.config.client_crl_file = Some(bench.write("crl", &bench.authority.revoke(&[7])));
    let tls = bench.tls();
    let ca = bench.authority.der.clone();
    let case = |shown: Shown| refused(&tls, client(&ca, Some(shown)));
    let authority = &bench.authority;

    assert!(matches!(shake(&tls, client(&ca, None)), Err(Error::NoCertificatesPresented)));
    let stranger = Authority::new("stranger").client("one", |_| ());
    assert_eq!(case(stranger), CertificateError::UnknownIssuer);
    let expired = authority.client("one", |params| {
        params.not_before = rcgen::date_time_ymd(2020, 1, 1);
        params.not_after = rcgen::date_time_ymd(2020, 1, 2);
    });
    assert!(matches!(case(expired), CertificateError::ExpiredContext { .. }));
    let server = authority.client("one", |params| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    });
    assert!(matches!(case(server), CertificateError::InvalidPurposeContext { .. }));
    let revoked = authority.client("one", |params| params.serial_number = Some(7u64.into()));
    assert_eq!(case(revoked), CertificateError::Revoked);
    // The number of another authority's certificate means nothing.
    let other = authority.client("one", |params| params.serial_number = Some(8u64.into()));
    shake(&tls, client(&ca, Some(other))).expect("not revoked");
}

/// Goal: certificates of version 1 are judged as those of version 3 are, in both versions of TLS.
#[test]
fn old_certificates_are_taken_and_refused_alike() {
    let mut bench = Bench::new();
    bench.config.client_crl_file = Some(bench.write("crl", &bench.authority.revoke(&[7])));
    let ca = bench.authority.der.clone();
    for version in [TlsVersion::V12, TlsVersion::V13] {
        bench.config.max_version = version;
        let tls = bench.tls();
        let case = |shown: Shown| refused(&tls, client(&ca, Some(shown)));
        let authority = &bench.authority;
        let shown = authority.old_client(|_| ());
        let copy = (shown.0.clone(), shown.1.clone_key());
        let peer = shake(&tls, client(&ca, Some(copy))).expect("let in");
        assert_eq!(peer.expect("a certificate").common_name(), Some("user of one"));

        // Another's key beside it, a changed byte, and another authority of the same name.
        let stolen = (shown.0.clone(), authority.client("one", |_| ()).1);
        shake(&tls, client(&ca, Some(stolen))).expect_err("its owner has not signed");
        let mut changed = shown.0[0].to_vec();
        let last = changed.len() - 1;
        changed[last] ^= 1;
        let changed = (vec![changed.into()], shown.1);
        assert_eq!(case(changed), CertificateError::BadSignature);
        let namesake = Authority::new("main").old_client(|_| ());
        assert_eq!(case(namesake), CertificateError::BadSignature);
        let stranger = Authority::new("stranger").old_client(|_| ());
        assert_eq!(case(stranger), CertificateError::UnknownIssuer);
        let expired =
            authority.old_client(|params| params.not_after = rcgen::date_time_ymd(2020, 1, 2));
        assert_eq!(case(expired), CertificateError::Expired);
        let revoked = authority.old_client(|params| params.serial_number = Some(7u64.into()));
        assert_eq!(case(revoked), CertificateError::Revoked);
    }
}

/// Goal: the server may show one of version 1 too, with its own key only.
#[test]
fn an_old_certificate_can_be_served() {
    let bench = Bench::new();
    let (chain, key) = bench.authority.old_client(|_| ());
    let provider = provider(&[]);
    let of = |key| Pair { chain: chain.clone(), key }.certified(&provider);
    of(key).expect("a pair");
    let other = bench.authority.client("one", |_| ()).1;
    assert_eq!(of(other).expect_err("no pair"), InconsistentKeys::KeyMismatch.into());
}

#[test]
fn listed_names_only() {
    let mut bench = Bench::new();
    bench.config.client_names = vec!["one".to_owned(), "10.0.0.1".to_owned()];
    let tls = bench.tls();
    let ca = bench.authority.der.clone();
    for host in ["one", "10.0.0.1"] {
        shake(&tls, client(&ca, Some(bench.authority.client(host, |_| ())))).expect(host);
    }
    let shown = bench.authority.client("two", |_| ());
    assert_eq!(refused(&tls, client(&ca, Some(shown))), CertificateError::NotValidForName);
}

#[test]
fn files_that_change_count_from_the_next_handshake_on() {
    let mut bench = Bench::new();
    bench.config.client_crl_file = Some(bench.write("crl", &bench.authority.revoke(&[])));
    let tls = bench.tls();
    let first = bench.authority.der.clone();
    let shown = || bench.authority.client("one", |params| params.serial_number = Some(7u64.into()));
    shake(&tls, client(&first, Some(shown()))).expect("at first");

    // Nothing changed: nothing is read.
    assert!(Arc::ptr_eq(&tls.current(), &tls.current()));

    // Half a renewal: the old pair goes on.
    let renewed = Authority::new("renewed");
    let pair = renewed.sign("localhost", |_| ());
    bench.write("cert", &pair.0);
    shake(&tls, client(&first, Some(shown()))).expect("with the old pair");
    bench.write("key", &pair.1);
    shake(&tls, client(&first, Some(shown()))).expect_err("the new pair is another authority's");
    shake(&tls, client(&renewed.der, Some(shown()))).expect("with the new pair");

    // The list, then the bundle.
    bench.write("crl", &bench.authority.revoke(&[7]));
    assert_eq!(refused(&tls, client(&renewed.der, Some(shown()))), CertificateError::Revoked);
    bench.write("ca", &renewed.pem);
    bench.write("crl", &renewed.revoke(&[]));
    let old = refused(&tls, client(&renewed.der, Some(shown())));
    assert_eq!(old, CertificateError::UnknownIssuer);
    let new = renewed.client("one", |_| ());
    shake(&tls, client(&renewed.der, Some(new))).expect("of the new authority");

    // Rubbish changes nothing.
    bench.write("ca", "rubbish");
    let new = renewed.client("one", |_| ());
    shake(&tls, client(&renewed.der, Some(new))).expect("as before");
}

#[test]
fn versions_and_suites_are_those_chosen() {
    let spoken = |change: &dyn Fn(&mut TlsConfig)| {
        let mut bench = Bench::new();
        bench.config.client_ca_file = None;
        change(&mut bench.config);
        let tls = bench.tls();
        let name = ServerName::try_from("localhost").expect("a name");
        let config = client(&bench.authority.der, None);
        shake(&tls, config.clone()).expect("some version fits");
        let mut client = ClientConnection::new(Arc::new(config), name).expect("a client");
        let mut server = ServerConnection::new(tls.current().config(&[])).expect("a server");
        let mut wire = Vec::new();
        client.write_tls(&mut wire).expect("memory takes everything");
        server.read_tls(&mut wire.as_slice()).expect("memory gives everything");
        server.process_new_packets().expect("a hello");
        let suite = server.negotiated_cipher_suite().expect("chosen with the hello");
        (server.protocol_version().expect("chosen with the hello"), u16::from(suite.suite()))
    };
    use rustls::ProtocolVersion::{TLSv1_2, TLSv1_3};
    assert_eq!(spoken(&|_| ()).0, TLSv1_3);
    assert_eq!(spoken(&|config| config.max_version = TlsVersion::V12).0, TLSv1_2);
    let one = |config: &mut TlsConfig| {
        config.cipher_suites = vec![0xcca9];
        config.max_version = TlsVersion::V12;
    };
    assert_eq!(spoken(&one), (TLSv1_2, 0xcca9));
    assert_eq!(spoken(&|config| config.cipher_suites = vec![0x1303]), (TLSv1_3, 0x1303));
    // Choosing among the older leaves the newer version.
    assert_eq!(spoken(&|config| config.cipher_suites = vec![0xcca9]).0, TLSv1_3);
}

#[test]
fn a_certificate_is_made_once_and_kept() {
    let dir = tempfile::tempdir().expect("a temporary folder can be made");
    let folder = dir.path().join("fixtures/client");
    let mut config = TlsConfig::new(PathBuf::new(), PathBuf::new());
    config.identity = Identity::SelfSigned {
        years: 2,
        hosts: vec!["localhost".to_owned(), "127.0.0.1".to_owned()],
    };
    let tls = Tls::load(&config, PeerRules::default(), Some(&folder)).expect("made");
    let first = std::fs::read(folder.join("cert.pem")).expect("a file");
    let ca = read::certificates(&folder.join("cert.pem")).expect("PEM").remove(0);
    shake(&tls, client(&ca, None)).expect("a client that trusts this very certificate");
    Tls::load(&config, PeerRules::default(), Some(&folder)).expect("found");
    assert_eq!(std::fs::read(folder.join("cert.pem")).expect("a file"), first);
    Tls::load(&config, PeerRules::default(), None).expect("made in memory");
    use std::os::unix::fs::PermissionsExt;
    let mode = std::fs::metadata(folder.join("key.pem")).expect("a file").permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
}

/// Goal: what etcd made for itself, which has a key on P-521, does not stop a start. Only the curve
/// is looked at.
#[test]
fn a_made_certificate_that_cannot_be_used_is_made_anew() {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let [cert, key] = ["cert.pem", "key.pem"].map(|name| folder.path().join(name));
    let etcds = "-----BEGIN EC PRIVATE KEY-----\nMAcGBSuBBAAj\n-----END EC PRIVATE KEY-----\n";
    std::fs::write(&cert, Authority::new("etcd").pem).expect("written");
    std::fs::write(&key, etcds).expect("written");
    let mut config = TlsConfig::new(cert, key.clone());
    let Err(error) = Tls::load(&config, PeerRules::default(), None) else {
        panic!("the key was taken")
    };
    assert!(error.to_string().contains("P-521"), "{error}");

    config.identity = Identity::SelfSigned { years: 1, hosts: vec!["localhost".to_owned()] };
    Tls::load(&config, PeerRules::default(), Some(folder.path())).expect("made anew");
    let kept = std::fs::read_to_string(folder.path().join("key.pem.old")).expect("kept");
    assert_eq!(kept, etcds);
}

#[test]
fn files_that_cannot_be_used_are_named() {
    let mut bench = Bench::new();
    for (name, text, part) in [
        ("cert", "rubbish", "cert: holds no certificate"),
        ("key", "rubbish", "key: "),
        ("ca", "rubbish", "ca: holds no certificate"),
        ("crl", "rubbish", "crl: is not a certificate revocation list"),
    ] {
        bench.config.client_crl_file = Some(bench.write("crl", &bench.authority.revoke(&[])));
        let path = bench.dir.path().join(name);
        let sound = std::fs::read_to_string(&path).expect("it is there");
        bench.write(name, text);
        let Err(error) = Tls::load(&bench.config, PeerRules::default(), None) else {
            panic!("{name} was taken")
        };
        assert!(error.to_string().contains(part), "{name}: {error}");
        bench.write(name, &sound);
    }
    bench.config.client_names = vec!["no host".to_owned()];
    let Err(error) = Tls::load(&bench.config, PeerRules::default(), None) else {
        panic!("a bad name was taken")
    };
    assert!(error.to_string().contains("\"no host\" is not a valid host name"), "{error}");
}

/// Goal: a key that only a passphrase opens is refused for that reason, in both forms that OpenSSL
/// writes; and certificates that Windows has saved in UTF-16, or with a byte-order mark, are read.
#[test]
fn files_as_people_have_them() {
    let dir = tempfile::tempdir().expect("a temporary folder can be made");
    let path = |name: &str| dir.path().join(name);
    let (certificate, key) = Authority::new("ca").sign("localhost", |_| {});
    std::fs::write(path("cert"), &certificate).expect("written");
    std::fs::write(path("key"), &key).expect("written");
    for form in ["pkcs8 -topk8 -in key -out locked", "ec -aes128 -in key -out locked"] {
        let openssl = std::process::Command::new("openssl")
            .args(form.split(' '))
            .args(["-passout", "pass:secret"])
            .current_dir(dir.path())
            .output()
            .expect("openssl starts");
        assert!(openssl.status.success(), "{}", String::from_utf8_lossy(&openssl.stderr));
        let refusal =
            Tls::load(&TlsConfig::new(path("cert"), path("locked")), PeerRules::default(), None)
                .err();
        let refusal = refusal.expect("nobody knows the passphrase").to_string();
        assert!(refusal.contains("locked: the key is encrypted"), "{refusal}");
    }
    let marked = format!("\u{feff}{certificate}");
    let utf16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for saved in [marked.as_bytes(), &utf16] {
        std::fs::write(path("cert"), saved).expect("written");
        Tls::load(&TlsConfig::new(path("cert"), path("key")), PeerRules::default(), None)
            .expect("a certificate");
    }
}

/// Goal: members know each other by their authority, both ways, and by name where names are listed.
#[test]
fn members_know_each_other() {
    let mut bench = Bench::new();
    let to = |listener: &TlsConfig, shown| {
        let (listener, rules) = (listener.clone(), PeerRules::default());
        to_peers(&PeerTlsConfig { listener, shown, rules }).expect("the files are sound")
    };
    shake(&bench.tls(), to(&bench.config, None)).expect("let in");
    let stranger = Bench::new();
    let shown = Some((stranger.dir.path().join("cert"), stranger.dir.path().join("key")));
    for client in [to(&stranger.config, None), to(&bench.config, shown)] {
        // Both authorities have the same name.
        let refusal = refused(&bench.tls(), client);
        let unknown = [CertificateError::UnknownIssuer, CertificateError::BadSignature];
        assert!(unknown.contains(&refusal), "{refusal:?}");
    }

    let tls = |rules| Tls::load(&bench.config, rules, None).expect("the files are sound");
    let mut rules = PeerRules::default();
    rules.common_names.push("another".to_owned());
    let misnamed = refused(&tls(rules.clone()), to(&bench.config, None));
    assert_eq!(misnamed, CertificateError::NotValidForName);
    rules.common_names.push("user of localhost".to_owned());
    shake(&tls(rules), to(&bench.config, None)).expect("one of the names");

    bench.config.identity = Identity::SelfSigned { years: 1, hosts: Vec::new() };
    bench.config.client_ca_file = None;
    shake(&bench.tls(), to(&bench.config, None)).expect("anybody is believed");
}

/// Goal: a revoked member cannot make its calls on a link that another opens to it.
#[test]
fn a_member_does_not_connect_to_one_that_is_revoked() {
    let bench = Bench::new();
    bench.renew(
        &bench.authority.sign("localhost", |params| params.serial_number = Some(7_u64.into())),
    );
    let revoking = |serial| {
        let mut listener = bench.config.clone();
        listener.client_crl_file = Some(bench.write("crl", &bench.authority.revoke(&[serial])));
        to_peers(&PeerTlsConfig { listener, shown: None, rules: PeerRules::default() })
            .expect("sound")
    };
    shake(&bench.tls(), revoking(8)).expect("another one is revoked");
    assert_eq!(refused(&bench.tls(), revoking(7)), CertificateError::Revoked);
}

/// Goal: one certificate of `openssl req -x509` serves all members as theirs and as their authority.
#[test]
fn members_may_share_a_self_signed_certificate() {
    for (host, is_taken) in [("localhost", true), ("elsewhere", false)] {
        let bench = Bench::new();
        let mut params = CertificateParams::new([host.to_owned()]).expect("a name");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let own = params.self_signed(&key).expect("a certificate").pem();
        for (name, text) in [("cert", &own), ("ca", &own), ("key", &key.serialize_pem())] {
            bench.write(name, text);
        }
        let (listener, rules) = (bench.config.clone(), PeerRules::default());
        let client = to_peers(&PeerTlsConfig { listener, shown: None, rules }).expect("sound");
        assert_eq!(shake(&bench.tls(), client).is_ok(), is_taken, "{host}");
    }
}
