//! Health checks and `componentstatuses`.

use master_runtime::Context;
use tasks::Tasks;

use super::Api;

#[tokio::test(flavor = "multi_thread")]
async fn a_component_is_healthy_while_it_runs() {
    let mut own = None;
    let Some(api) = Api::start_with(|config| own = Some(config.registry.clone())).await else {
        return;
    };
    let healthy = r#"get cs -o jsonpath={.items[?(@.conditions[0].status=="True")].metadata.name}"#;
    let (here, elsewhere) = (Tasks::new(), Tasks::new());
    for (context, tasks) in [
        (Context::new(own.expect("configured"), &here, &here), &here),
        (
            Context::new(api.registry(), &elsewhere, &elsewhere).with_leader_election("other"),
            &elsewhere,
        ),
    ] {
        tasks.spawn("scheduler", tasks, scheduler::run(context, scheduler::Config::default()));
        api.until(healthy, "etcd-0 scheduler").await;
        tasks.stop();
        api.until(healthy, "etcd-0").await;
    }
    let checks = api.do_(&["get", "--raw", "/readyz?verbose&exclude=etcd"]).await;
    assert!(checks.starts_with("[+]ping ok\n[+]etcd excluded: ok\n"), "{checks}");
    let slis = api.do_(&["get", "--raw", "/metrics/slis"]).await;
    assert!(slis.contains(r#"kubernetes_healthcheck{name="etcd",type="readyz"} 1"#), "{slis}");
    api.end().await;
}
