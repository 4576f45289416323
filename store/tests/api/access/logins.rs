//! Authentication: passwords, and the lifetime of tokens.

use super::*;
use store::config::TokenKind;

#[tokio::test]
async fn a_token_ends_with_its_user_password_or_purpose() {
    let guarded = Guarded::start().await;
    let world = &guarded.world;
    let ask = |token: String| async move {
        world.kv().range(with_token(&token, range("k", ""))).await.map(drop)
    };
    let mut auth = auth(world);
    for forged in ["", "x", "AAAAAAAAAAAAAAAA.1", "Bearer x", &guarded.alice[1..]] {
        assert_eq!(refused(ask(forged.to_owned()).await), bad_token(), "{forged:?}");
    }
    // Either header, with or without the word before it.
    for (header, value) in [
        ("token", guarded.alice.clone()),
        ("authorization", guarded.alice.clone()),
        ("authorization", format!("Bearer {}", guarded.alice)),
    ] {
        let mut request = Request::new(range("k", ""));
        request.metadata_mut().insert(header, value.parse().expect("plain text"));
        world.kv().range(request).await.expect("alice may");
    }

    let passwd = pb::AuthUserChangePasswordRequest {
        name: ALICE.into(),
        password: "new".into(),
        ..Default::default()
    };
    auth.user_change_password(guarded.by(ROOT, passwd)).await.expect("root may");
    assert_eq!(refused(ask(guarded.alice.clone()).await), bad_token());
    log_in(world, ALICE, "pw").await.expect_err("the old password");
    let alice = log_in(world, ALICE, "new").await.expect("the new one");
    ask(alice.clone()).await.expect("alice may");

    // Permissions change what a token is good for, not whether it is good.
    let revoke = pb::AuthUserRevokeRoleRequest { name: ALICE.into(), role: "two".into() };
    auth.user_revoke_role(guarded.by(ROOT, revoke)).await.expect("root may");
    assert_eq!(refused(ask(alice.clone()).await), denied());

    let delete = pb::AuthUserDeleteRequest { name: ALICE.into() };
    auth.user_delete(guarded.by(ROOT, delete)).await.expect("root may");
    assert_eq!(refused(ask(alice.clone()).await), bad_token());

    auth.auth_disable(guarded.by(ROOT, pb::AuthDisableRequest {})).await.expect("root may");
    ask(alice).await.expect("nobody is asked");
    log_in(world, ROOT, "pw").await.expect_err("nothing to log in to");
    auth.auth_enable(pb::AuthEnableRequest {}).await.expect("enabled again");
    assert_eq!(refused(ask(guarded.root.clone()).await), bad_token());
    guarded.world.stop().await;
}

#[tokio::test]
async fn an_unused_token_ends_by_itself() {
    let guarded = Guarded::start_with(|config| {
        cheap(config);
        config.auth.token_ttl = Duration::from_millis(600);
    })
    .await;
    let token = log_in(&guarded.world, ALICE, "pw").await.expect("alice logs in");
    let mut kv = guarded.world.kv();
    for _ in 0..10 {
        kv.range(with_token(&token, range("k", ""))).await.expect("used in time");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    tokio::time::sleep(Duration::from_millis(700)).await;
    assert_eq!(refused(kv.range(with_token(&token, range("k", ""))).await), bad_token());
    guarded.world.stop().await;
}

/// Neither the response nor the time tells whether a name is known.
#[tokio::test]
async fn an_unknown_name_is_like_a_wrong_password() {
    let guarded = Guarded::start_with(|config| config.auth.bcrypt_cost = 9).await;
    let mut quickest = [Duration::MAX; 2];
    for _ in 0..5 {
        for (nth, name) in [ALICE, "nobody-of-this-name"].into_iter().enumerate() {
            let begun = Instant::now();
            let failed = log_in(&guarded.world, name, "wrong").await;
            quickest[nth] = quickest[nth].min(begun.elapsed());
            let text = "authentication failed, invalid user ID or password";
            assert_eq!(refused(failed), says(Code::InvalidArgument, text));
        }
    }
    let [known, unknown] = quickest;
    assert!(unknown * 2 > known && known * 2 > unknown, "{known:?} against {unknown:?}");
    let too_long = pb::AuthUserAddRequest {
        name: "long".into(),
        password: "x".repeat(73),
        ..Default::default()
    };
    let refusal = auth(&guarded.world).user_add(guarded.by(ROOT, too_long)).await;
    let text = "bcrypt: password length exceeds 72 bytes".to_owned();
    assert_eq!(refused(refusal), (Code::Unknown, text));
    guarded.world.stop().await;
}

#[tokio::test]
async fn signed_tokens_outlive_a_restart_and_no_change() {
    let dir = tempfile::tempdir().expect("a temporary folder can be made");
    let secret = dir.path().join("secret");
    std::fs::write(&secret, "a secret of the cluster").expect("written");
    let options = [("sign-method", "HS256"), ("priv-key", secret.to_str().expect("plain"))];
    let options = options.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let mut config = Config::new("test", dir.path().join("data"));
    cheap(&mut config);
    config.auth.token = TokenKind::Jwt(options.into());
    let start = || async {
        let node = Node::start(config.clone()).await.expect("the node starts");
        let channel = node.connect();
        World { node, channel, _dir: tempfile::tempdir().expect("another") }
    };
    let world = start().await;
    set_up(&world).await;
    let alice = log_in(&world, ALICE, "pw").await.expect("alice logs in");
    let root = log_in(&world, ROOT, "pw").await.expect("root logs in");
    world.kv().put(with_token(&alice, put("k", "1"))).await.expect("alice may");
    world.stop().await;

    let world = start().await;
    world.kv().put(with_token(&alice, put("k", "2"))).await.expect("still good");
    auth(&world)
        .role_add(with_token(&root, pb::AuthRoleAddRequest { name: "any".into() }))
        .await
        .expect("root may");
    let old = says(Code::InvalidArgument, "revision of auth store is old");
    for token in [&alice, &root] {
        assert_eq!(refused(world.kv().put(with_token(token, put("k", "3"))).await), old);
        assert_eq!(refused(world.kv().range(with_token(token, range("k", ""))).await), old);
    }
    // What asks for the role of root alone goes by what is true now, as in etcd.
    let list = |token| with_token(token, pb::AuthUserListRequest {});
    auth(&world).user_list(list(&root)).await.expect("root may");
    auth(&world).user_list(list(&alice)).await.expect_err("alice may not");
    let alice = log_in(&world, ALICE, "pw").await.expect("alice logs in again");
    world.kv().put(with_token(&alice, put("k", "4"))).await.expect("alice may");
    assert_eq!(refused(world.kv().put(with_token("a.b.c", put("k", "5"))).await), bad_token());
    world.stop().await;
}
