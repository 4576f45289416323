//! Certificates on disk: made once, renewed for a reason, refused when damaged.

use std::os::unix::fs::PermissionsExt as _;

use time::Duration;

use super::*;

fn now() -> OffsetDateTime {
    OffsetDateTime::from_unix_timestamp(1_790_000_000).expect("a fixed date")
}

fn names() -> Names {
    Names {
        node: "node-1".into(),
        host: "box".into(),
        addresses: vec!["192.0.2.7".parse().expect("an address")],
        api_service: "10.96.0.1".parse().expect("an address"),
    }
}

fn info(pki: &Pki, role: Role) -> CertInfo {
    CertInfo::read(&pki.identity(role).expect("it was made").cert_pem).expect("it is a certificate")
}

/// Goal: each certificate has the subject that the API server's authorization expects.
#[test]
fn each_role_speaks_for_its_kubernetes_name() {
    let dir = tempfile::tempdir().expect("a directory");
    let pki = Pki::open(dir.path(), &names(), &[], now()).expect("a first start");
    assert_eq!(pki.renewed.len(), Role::ALL.len());
    let subjects = Role::ALL.map(|role| {
        let info = info(&pki, role);
        format!("{role:?}: {} {}", info.common_name, info.organisation.unwrap_or_default())
    });
    assert_eq!(
        subjects,
        [
            "Apiserver: kube-apiserver ",
            "ApiserverKubeletClient: kube-apiserver-kubelet-client system:masters",
            "Admin: kubernetes-admin system:masters",
            "Scheduler: system:kube-scheduler ",
            "ControllerManager: system:kube-controller-manager ",
            "Kubelet: system:node:node-1 system:nodes",
            "KubeletServer: system:node:node-1 system:nodes",
            "Proxy: system:kube-proxy ",
            "StoreServer: store ",
            "StoreClient: root ",
            "FrontProxyClient: front-proxy-client ",
        ]
    );
    let api = info(&pki, Role::Apiserver);
    for name in ["kubernetes", "kubernetes.default.svc.cluster.local", "localhost", "box"] {
        assert!(api.dns.iter().any(|held| held == name), "{name} is missing from {:?}", api.dns);
    }
    for address in ["10.96.0.1", "127.0.0.1", "192.0.2.7"] {
        let address: IpAddr = address.parse().expect("an address");
        assert!(api.addresses.contains(&address), "{address} is missing from {:?}", api.addresses);
    }
}

#[test]
fn a_second_start_changes_nothing() {
    let dir = tempfile::tempdir().expect("a directory");
    let first = Pki::open(dir.path(), &names(), &[], now()).expect("a first start");
    let second = Pki::open(dir.path(), &names(), &[], now()).expect("a second start");
    assert!(second.renewed.is_empty(), "renewed {:?}", second.renewed);
    assert_eq!(first.ca_pem, second.ca_pem);
    assert_eq!(first.admin_token, second.admin_token);
    assert_eq!(first.admin_token.len(), 64);
}

#[test]
fn keys_are_readable_by_their_owner_only() {
    let dir = tempfile::tempdir().expect("a directory");
    let home = dir.path().join("pki");
    Pki::open(&home, &names(), &[], now()).expect("a first start");
    assert_eq!(fs::metadata(&home).expect("made").permissions().mode() & 0o777, 0o700);
    for entry in fs::read_dir(&home).expect("made") {
        let path = entry.expect("readable").path();
        let mode = fs::metadata(&path).expect("there").permissions().mode() & 0o777;
        let public = ["ca.crt", "store-ca.crt", "front-proxy-ca.crt"]
            .iter()
            .any(|name| path.ends_with(name));
        assert_eq!(mode, if public { 0o644 } else { 0o600 }, "{}", path.display());
    }
}

/// Goal: a new address or an end in sight renews the leaves it concerns, and never the CA.
#[test]
fn leaves_are_renewed_for_a_reason() {
    let dir = tempfile::tempdir().expect("a directory");
    let first = Pki::open(dir.path(), &names(), &[], now()).expect("a first start");

    let mut moved = names();
    moved.addresses = vec!["198.51.100.9".parse().expect("an address")];
    let second = Pki::open(dir.path(), &moved, &[], now()).expect("a start elsewhere");
    let renewed = [Role::Apiserver, Role::KubeletServer, Role::StoreServer];
    assert_eq!(second.renewed, renewed.map(|role| (role, Stale::Names)));

    moved.addresses.clear();
    let third = Pki::open(dir.path(), &moved, &[], now()).expect("an address less");
    assert!(third.renewed.is_empty(), "fewer addresses renew nothing");

    let later = now() + Duration::days(300);
    let fourth = Pki::open(dir.path(), &moved, &[], later).expect("a start much later");
    assert_eq!(fourth.renewed, Role::ALL.map(|role| (role, Stale::Expiring)));
    assert_eq!(first.ca_pem, fourth.ca_pem);
    assert!(info(&fourth, Role::Admin).not_after > later + Duration::days(300));
}

#[test]
fn a_pair_that_does_not_match_is_made_again() {
    let dir = tempfile::tempdir().expect("a directory");
    Pki::open(dir.path(), &names(), &[], now()).expect("a first start");
    fs::copy(dir.path().join("admin.key"), dir.path().join("proxy.key")).expect("copied");
    fs::write(dir.path().join("scheduler.crt"), "torn").expect("written");
    let again = Pki::open(dir.path(), &names(), &[], now()).expect("a second start");
    assert_eq!(again.renewed, [Role::Scheduler, Role::Proxy].map(|role| (role, Stale::Unreadable)));
}

#[test]
fn a_damaged_authority_is_refused_and_a_replaced_one_renews_its_leaves() {
    let dir = tempfile::tempdir().expect("a directory");
    Pki::open(dir.path(), &names(), &[], now()).expect("a first start");
    fs::write(dir.path().join("ca.key"), "torn").expect("written");
    let error = Pki::open(dir.path(), &names(), &[], now()).expect_err("the key is torn");
    assert!(error.to_string().contains("is damaged (the key cannot be read)"), "{error}");

    fs::remove_file(dir.path().join("ca.key")).expect("there");
    fs::remove_file(dir.path().join("ca.crt")).expect("there");
    let again = Pki::open(dir.path(), &names(), &[], now()).expect("a new authority");
    assert_eq!(again.renewed.len(), Role::ALL.len() - 3, "all but those of other authorities");
    assert!(again.renewed.iter().all(|(_, stale)| *stale == Stale::Authority));
}

/// Goal: whatever the clock showed at the first start, clients that copied the CA then can use
/// it at the true time, and the leaves follow the clock.
#[test]
fn a_clock_that_is_years_off_spoils_no_authority() {
    let true_time = now() + Duration::days(400);
    for wrong in [OffsetDateTime::UNIX_EPOCH + Duration::seconds(9), now() + Duration::days(9000)] {
        let dir = tempfile::tempdir().expect("a directory");
        let first = Pki::open(dir.path(), &names(), &[], wrong).expect("a first start");
        assert!(info(&first, Role::Admin).not_before >= OffsetDateTime::UNIX_EPOCH);
        let good = first.good_for().expect("readable");
        assert!(good.contains(&wrong) && !good.contains(&true_time), "{good:?}");

        let second = Pki::open(dir.path(), &names(), &[], true_time).expect("the clock is set");
        assert_eq!(first.ca_pem, second.ca_pem);
        let authority = CertInfo::read(&first.ca_pem).expect("a certificate");
        assert!((authority.not_before..authority.not_after).contains(&true_time));
        assert!(second.good_for().expect("readable").contains(&true_time));
    }
}

#[test]
fn an_old_authority_gets_a_new_certificate_for_its_key() {
    let dir = tempfile::tempdir().expect("a directory");
    let first = Pki::open(dir.path(), &names(), &[], now()).expect("a first start");
    let later = now() + Duration::days(4000);
    let second = Pki::open(dir.path(), &names(), &[], later).expect("eleven years on");
    let [old, new] = [&first, &second].map(|pki| CertInfo::read(&pki.ca_pem).expect("readable"));
    assert!(old.not_after < later && later < new.not_after);
    assert_eq!((old.public_key, old.common_name), (new.public_key, new.common_name));
    assert_eq!(Pki::open(dir.path(), &names(), &[], later).expect("again").ca_pem, second.ca_pem);
}

#[test]
fn further_names_go_into_the_api_servers_certificate_only() {
    let dir = tempfile::tempdir().expect("a directory");
    let odd_host = Names { host: "büro".into(), ..names() };
    Pki::open(dir.path(), &odd_host, &[], now()).expect("a first start");
    let sans = ["k8s.example.com".to_owned(), "203.0.113.4".to_owned()];
    let pki = Pki::open(dir.path(), &odd_host, &sans, now()).expect("a second start");
    assert_eq!(pki.renewed, [(Role::Apiserver, Stale::Names)]);
    let api = info(&pki, Role::Apiserver);
    assert!(api.dns.contains(&sans[0]) && api.addresses.contains(&[203, 0, 113, 4].into()));
    assert_eq!(node_name(dir.path()).as_deref(), Some("node-1"));
}

/// Goal: masters that share `ca.key` agree on the kubelets' CA, which signs no client.
#[test]
fn a_joined_node_gets_short_certificates_from_two_authorities() {
    let dir = tempfile::tempdir().expect("a directory");
    let pki = Pki::open(dir.path(), &names(), &[], now()).expect("a first start");
    let [issuer, other] = [(); 2].map(|()| machine::NodeIssuer::open(dir.path()).expect("opens"));
    assert_eq!(issuer.kubelet_ca_pem(), other.kubelet_ca_pem());

    let key = machine::MachineKey::open(&dir.path().join("machine.key")).expect("made");
    let shown =
        object_model::x509::blocks(key.self_signed().expect("signs").as_bytes()).expect("PEM");
    let public = machine::PublicKey::of_certificate(&shown[0].contents).expect("of P-256");
    assert_eq!(public.fingerprint(), key.fingerprint());

    let (addresses, life) = (names().addresses, Duration::seconds(100));
    let issued = issuer.issue("kubernetes", &public, &addresses, (now(), life)).expect("issued");
    let signer = |pem: &str| CertInfo::read(pem).expect("a certificate").ca_key_id;
    assert_eq!(signer(&issued.client), info(&pki, Role::Apiserver).ca_key_id);
    assert_ne!(signer(&issued.serving), signer(&issued.client));
    assert!(issued.covers(&addresses) && !issued.covers(&[names().api_service]));
    let good = issued.good_for();
    assert!(good.contains(&(now() + life * 0.69)) && !good.contains(&(now() + life * 0.9)));
}

#[test]
fn the_beginning_of_a_token_is_no_token() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join(TOKEN_FILE);
    fs::write(&path, "3f").expect("written");
    assert_eq!(open_token(&path).expect("is made again").len(), 64);
}
