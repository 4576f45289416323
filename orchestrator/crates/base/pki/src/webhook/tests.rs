//! Which certificates of a webhook are accepted.

use std::time::Duration;

use rcgen::ExtendedKeyUsagePurpose::{Any, ClientAuth};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, CustomExtension, DnType, GeneralSubtree,
    IsCa, KeyPair, NameConstraints, PublicKeyData, SignatureAlgorithm, date_time_ymd,
};

use super::*;

const ROOT: usize = 0;
const INTERMEDIATE: usize = 1;
const LEAF: usize = 2;

fn key() -> KeyPair {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key")
}

fn ca(name: &str) -> CertificateParams {
    let names = Vec::from_iter((name == "hook").then(|| name.to_owned()));
    let mut params = CertificateParams::new(names).expect("a name");
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

fn verify(bundle: &str, leaf: &[u8], sent: &[CertificateDer<'_>]) -> Result<(), Error> {
    let name = ServerName::try_from("hook").expect("a name");
    let now = UnixTime::since_unix_epoch(Duration::from_secs(1_800_000_001));
    let verifier = Verifier::new(bundle.as_bytes()).expect("a bundle");
    verifier.verify_server_cert(&leaf.into(), sent, &name, &[], now).map(drop)
}

/// Verifies a chain of three certificates that are all marked as CAs, after a change to one.
fn accepts(nth: usize, change: impl FnOnce(&mut CertificateParams)) -> bool {
    let mut chain = ["root", "intermediate", "hook"].map(ca);
    change(&mut chain[nth]);

    let [root, intermediate, leaf] = chain;
    let namesake = root.self_signed(&key()).expect("signed");
    let root = CertifiedIssuer::self_signed(root, key()).expect("signed");
    let intermediate = CertifiedIssuer::signed_by(intermediate, key(), &root).expect("signed");
    let leaf = leaf.signed_by(&key(), &intermediate).expect("signed");

    let sent = [intermediate.der().clone(), root.der().clone()];
    verify(&namesake.pem(), leaf.der(), &sent).expect_err("a CA with another key");
    verify(&root.pem(), leaf.der(), &sent).is_ok()
}

#[test]
fn a_server_may_be_a_ca_and_have_any_usage_but_needs_a_valid_chain() {
    assert!(accepts(LEAF, |_| {}));
    assert!(accepts(LEAF, |params| {
        params.is_ca = IsCa::NoCa;
        params.extended_key_usages = vec![Any];
    }));
    for nth in [INTERMEDIATE, LEAF] {
        assert!(accepts(nth, |params| params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0))));
        assert!(accepts(nth, |params| params.extended_key_usages = vec![ClientAuth, Any]));
        assert!(!accepts(nth, |params| params.extended_key_usages = vec![ClientAuth]));
        assert!(!accepts(nth, |params| params.not_after = date_time_ymd(2000, 1, 1)));
        assert!(!accepts(nth, |params| params.not_before = date_time_ymd(2100, 1, 1)));

        let mut unknown = CustomExtension::from_oid_content(&[1, 2, 3], vec![5, 0]);
        unknown.set_criticality(true);
        assert!(!accepts(nth, |params| params.custom_extensions.push(unknown)));
    }
    assert!(!accepts(LEAF, |params| params.subject_alt_names.clear()));
    assert!(!accepts(INTERMEDIATE, |params| params.is_ca = IsCa::NoCa));
}

#[test]
fn name_constraints_hold_for_a_server_that_is_a_ca() {
    for nth in [ROOT, INTERMEDIATE] {
        for name in ["hook", "other"] {
            let permitted_subtrees = vec![GeneralSubtree::DnsName(name.into())];
            let only = NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() };
            assert_eq!(accepts(nth, |params| params.name_constraints = Some(only)), name == "hook");
        }
    }
}

#[test]
fn a_certificate_with_any_changed_byte_is_refused() {
    let root = CertifiedIssuer::self_signed(ca("root"), key()).expect("signed");
    let leaf = ca("hook").signed_by(&key(), &root).expect("signed");
    verify(&root.pem(), leaf.der(), &[]).expect("unchanged");

    for offset in 0..leaf.der().len() {
        let mut changed = leaf.der().to_vec();
        changed[offset] ^= 0xff;
        assert!(verify(&root.pem(), &changed, &[]).is_err(), "byte {offset}");
    }
}

#[test]
fn a_certificate_of_the_bundle_needs_no_issuer_but_its_name_and_validity() {
    let root = CertifiedIssuer::self_signed(ca("root"), key()).expect("signed");
    let mut expired = ca("hook");
    expired.not_after = date_time_ymd(2000, 1, 1);
    for (params, expected) in [(ca("hook"), true), (ca("other"), false), (expired, false)] {
        let leaf = params.signed_by(&key(), &root).expect("signed");
        assert_eq!(verify(&leaf.pem(), leaf.der(), &[]).is_ok(), expected);
    }
}

struct RsaKey(Vec<u8>);

impl PublicKeyData for RsaKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &rcgen::PKCS_RSA_SHA256
    }
}

#[test]
fn the_error_names_a_small_rsa_key_of_the_server_or_its_ca() {
    let root = CertifiedIssuer::self_signed(ca("root"), key()).expect("signed");
    let with_rsa = |name: &str, bits: usize| {
        let der = yasna::construct_der(|writer| {
            writer.write_sequence(|fields| {
                fields.next().write_bigint_bytes(&vec![0xff; bits / 8], true);
                fields.next().write_u32(65537);
            });
        });
        ca(name).signed_by(&RsaKey(der), &root).expect("signed")
    };
    let leaf = with_rsa("hook", 2048);
    verify(&root.pem(), leaf.der(), &[]).expect("large enough");

    for (name, verdict) in [
        ("hook", verify(&root.pem(), with_rsa("hook", 1024).der(), &[])),
        ("root", verify(&with_rsa("root", 1024).pem(), leaf.der(), &[])),
    ] {
        let error = verdict.expect_err(name).to_string();
        assert!(error.contains(&format!("\"CN={name}\" has an RSA key of 1024 bits")), "{error}");
    }
}
