//! The pod ranges of joining machines, when no cache knows their Nodes yet.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use api::IpRange;
use bytes::Bytes;
use futures_util::future::join_all;
use join::{BootstrapToken, IsDeclared, Registrar, Role, Settings};
use pki::machine::PublicKey;
use registry::key::{
    ADOPTED_ENCRYPTION_KEYS, BACKUP_REPORTS, CONTINUOUS_BACKUP_REPORTS, FAILING_TASKS,
};
use store_client::Txn;

use super::*;

#[derive(Debug, Default)]
struct CountReads(AtomicUsize);

impl store_client::Transformer for CountReads {
    fn transform_to_storage(&self, _: &[u8], value: Bytes) -> Result<Bytes, String> {
        Ok(value)
    }

    fn transform_from_storage(&self, _: &[u8], stored: Bytes) -> Result<Bytes, String> {
        self.0.fetch_add(1, Ordering::Relaxed);
        Ok(stored)
    }
}

fn range(text: &str) -> IpRange {
    text.parse().expect("a range")
}

/// Binds the first master, and returns a token and the registrars of two masters.
async fn found(world: &World) -> (BootstrapToken, [Registrar; 2]) {
    let settings = Settings {
        cluster_cidr: range("10.244.0.0/16").into(),
        service_cidr: range("10.96.0.0/12").into(),
        domain: "cluster.local".to_owned(),
        tls_sans: Vec::new(),
        api_vip: None,
        transport: join::Transport::Direct,
        store_id: None,
        flags: join::cluster_flags::ClusterFlags::default(),
    };
    let store = world.registry.store();
    Settings::update(store, |_| Ok::<_, store_client::StoreError>(settings.clone()))
        .await
        .expect("stored");
    let (dir, now) = (world.directory.path(), time::OffsetDateTime::now_utc());
    let names = pki::Names {
        node: "master".into(),
        host: "master".into(),
        addresses: Vec::new(),
        api_service: [10, 96, 0, 1].into(),
    };
    let pki = pki::Pki::open(&dir.join("pki"), &names, &[], now).expect("certificates");
    let first = range("10.244.0.0/24");
    assert_eq!(join::register_master(&world.registry, "master", dir, &pki, first).await, Ok(first));
    let token = BootstrapToken::generate();
    world.create(&kinds::NAMESPACE, json!({"metadata": {"name": join::TOKEN_NAMESPACE}})).await;
    world.create(&kinds::SECRET, token.to_secret(Role::Node, None, "").into_value()).await;
    (token, [(); 2].map(|()| Registrar::new(&pki, DEADLINE).expect("an issuer")))
}

#[tokio::test]
async fn no_range_is_given_twice_and_a_join_reads_as_much_among_ten_times_the_machines() {
    let (world, reads) = (World::new().await, Arc::new(CountReads::default()));
    let (token, registrars) = found(&world).await;
    let store = world.registry.store().with_transformer("/".to_owned(), reads.clone());
    let (registry, preferred) = (Registry::new(store, Config::default()), range("10.244.1.0/24"));
    let admit = async |nth: usize| {
        let request = join::protocol::Request {
            name: nth.to_string(),
            role: Role::Node,
            version: join::version::Version::current(),
            addresses: Vec::new(),
            preferred_pod_cidr: Some(preferred),
        };
        let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let own = rcgen::CertificateParams::default().self_signed(&pair).expect("signed");
        let key = PublicKey::of_certificate(own.der()).expect("a key");
        let declared: IsDeclared<'_> = Box::new(|one| one.overlaps(range("10.244.2.0/23")));
        let (declared, before) =
            (std::pin::pin!(async { Ok(declared) }), reads.0.load(Ordering::Relaxed));
        registrars[nth % 2]
            .join(&registry, &request, &key, &token, declared)
            .await
            .expect("joined");
        reads.0.load(Ordering::Relaxed) - before
    };
    join_all((0..5).map(&admit)).await;
    let among_few = admit(5).await;
    join_all((6..50).map(&admit)).await;
    assert!((1..=among_few).contains(&admit(50).await));

    let bound = join::bindings(registry.store()).await.expect("read");
    let given =
        BTreeSet::from_iter(bound.values().map(|it| api::ip::octets(it.pod_cidr.network())[2]));
    assert_eq!(given, (0..2).chain(4..54).collect());
    let (name, _) = bound.iter().find(|(_, it)| it.pod_cidr == preferred).expect("it is given");
    world.delete(&kinds::NODE, &Key::cluster(name), &DeleteOptions::default()).await;
    admit(51).await;
    assert_eq!(join::bindings(registry.store()).await.expect("read")["51"].pod_cidr, preferred);

    let store = registry.store();
    let reports =
        [FAILING_TASKS, ADOPTED_ENCRYPTION_KEYS, BACKUP_REPORTS, CONTINUOUS_BACKUP_REPORTS]
            .map(|prefix| format!("{prefix}master"));
    for report in &reports {
        store.txn(Txn::new().put(report.clone(), "")).await.expect("written");
    }
    assert_eq!(join::forget(&registry, "master").await, Ok(true));
    for report in reports {
        assert!(store.get(report).await.expect("read").is_none(), "a removed master's report");
    }
    drop(registry);
    world.end().await;
}
