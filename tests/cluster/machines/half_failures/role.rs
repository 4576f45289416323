//! A master that cannot do the work gives up its roles.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use tests::machines::{Machine, Machines};
use tests::process::eventually;
use tests::world::text;

const VIP: &str = "192.168.240.200";

#[test]
#[ignore = "suite half-failures"]
fn a_master_that_cannot_write_stands_down_and_returns() {
    if !tests::root("a_master_that_cannot_write_stands_down_and_returns") {
        return;
    }
    let cluster = &Machines::up("role", 3, 1, &["--api-vip", VIP]);
    cluster.masters.iter().for_each(move_to_own_disk);
    serve_all_but(cluster, None);

    let master = holder(cluster);
    let hung = HungDisk::of(master);
    work_goes_on_without(cluster, master, "hung-disk");
    drop(hung);
    serve_all_but(cluster, None);

    let master = holder(cluster);
    cluster.all().for_each(|other| master.lose_large_frames_with(other));
    work_goes_on_without(cluster, master, "wrong-mtu");
    is_unready(cluster, master, "[-]etcd failed: this master");
    master.heal();
    serve_all_but(cluster, None);

    no_master_yields_while_all_disks_hang(cluster);
    full_masters_yield_only_to_one_with_room(cluster);
}

fn no_master_yields_while_all_disks_hang(cluster: &Machines) {
    // Only the machine sees its own disk.
    let log = |master: &Machine| master.sh("cat $ORCHESTRATOR_DATA_DIR/orchestrator.log");
    // Not the warning of a stand-down: its repeats are written late.
    let yields = |master: &Machine| log(master).matches("in leader elections again").count();
    let before = Vec::from_iter(cluster.masters.iter().map(yields));
    let hung = Vec::from_iter(cluster.masters.iter().map(HungDisk::of));
    std::thread::sleep(Duration::from_secs(8));
    std::thread::scope(|scope| hung.into_iter().for_each(|disk| _ = scope.spawn(|| drop(disk))));
    serve_all_but(cluster, None);
    assert_eq!(Vec::from_iter(cluster.masters.iter().map(yields)), before);
}

fn full_masters_yield_only_to_one_with_room(cluster: &Machines) {
    let master = holder(cluster);
    fill_disk(master);
    work_goes_on_without(cluster, master, "full-disk");
    is_unready(cluster, master, "[-]disk failed: this master has stood down");
    let refusal = text(&cluster.via(master).try_kubectl("create configmap refused"));
    assert!(refusal.contains(&format!("on master {} is full", master.name())), "{refusal}");

    cluster.masters.iter().filter(|other| other.name() != master.name()).for_each(fill_disk);
    serve_all_but(cluster, None);
    // Only the controllers finish this.
    cluster.via(holder(cluster)).kubectl("delete namespace full-disk --timeout=60s");
}

/// As on a master that has just booted, where the gap is too short to hit every time.
#[test]
#[ignore = "suite half-failures"]
fn the_ingress_waits_for_the_route_to_a_pod() {
    if !tests::root("the_ingress_waits_for_the_route_to_a_pod") {
        return;
    }
    let cluster = Machines::up("route", 1, 0, &[]);
    cluster.kubectl("create deployment web --image=testbox:v1");
    cluster.kubectl("expose deployment web --port=8080");
    let pod = eventually("the pod is an endpoint", || {
        let get = "get endpoints web -o jsonpath={.subsets[0].addresses[0].ip}";
        let ip = String::from_utf8(cluster.try_kubectl(get).stdout).ok()?;
        cluster.http(&format!("http://{}:8080", ip.parse::<Ipv4Addr>().ok()?)).ok().map(|_| ip)
    });
    cluster.kubectl("create ingress web --default-backend=web:8080");
    cluster.eventually_json("ingress web", "it has an address", |ingress| {
        ingress["status"]["loadBalancer"]["ingress"][0].is_object()
    });
    cluster.masters[0].sh(&format!(
        "ip route add unreachable {pod}
         (sleep 0.5; ip route del unreachable {pod}) &
         curl -sS --fail --noproxy '*' --max-time 20 http://127.0.0.1"
    ));
}

/// Waits until the shared address, the controllers, the Service and the node have left `master`.
fn work_goes_on_without(cluster: &Machines, master: &Machine, fault: &str) {
    let (began, other) = (Instant::now(), serve_all_but(cluster, Some(master)));
    let via = cluster.via(other);
    let shared = cluster.at(&format!("https://{VIP}:6443"));
    eventually("the shared address takes a write", || {
        let create = format!("create namespace {fault} --request-timeout=2s");
        let said = text(&shared.try_kubectl(&create));
        (said.trim().ends_with(" created") || said.contains("AlreadyExists")).then_some(())
    });
    via.eventually_json(&format!("serviceaccount default -n {fault}"), "it is made", |_| true);
    eprintln!("{fault}: the shared address and the controllers work after {:?}", began.elapsed());
    let lease = "lease node-1 -n kube-node-lease";
    let before = via.json(lease);
    via.eventually_json(lease, "the node reports", |now| now["spec"] != before["spec"]);
}

/// Waits until the `kubernetes` Service leads to all other masters, and returns one of them.
fn serve_all_but<'a>(cluster: &'a Machines, absent: Option<&Machine>) -> &'a Machine {
    let serves = |master: &&Machine| absent.is_none_or(|absent| absent.name() != master.name());
    let serving = Vec::from_iter(cluster.masters.iter().filter(serves));
    let expected = BTreeSet::from_iter(serving.iter().map(|master| master.address().to_string()));
    eventually(&format!("the Service leads to {expected:?}"), || {
        let get = "get endpointslice kubernetes -o jsonpath={..addresses[0]} --request-timeout=2s";
        let listed = text(&cluster.via(serving[0]).try_kubectl(get));
        (BTreeSet::from_iter(listed.split_whitespace().map(str::to_owned)) == expected)
            .then_some(())
    });
    serving[0]
}

fn holder(cluster: &Machines) -> &Machine {
    eventually("a master holds the shared address", || {
        cluster.masters.iter().find(|master| master.sh("ip -4 address").contains(VIP))
    })
}

fn is_unready(cluster: &Machines, master: &Machine, why: &str) {
    eventually(&format!("/readyz of {} says {why}", master.name()), || {
        text(&cluster.via(master).try_kubectl("get --raw /readyz")).contains(why).then_some(())
    });
}

/// Restarts a master with its data directory on a file system of its own.
fn move_to_own_disk(master: &Machine) {
    master.terminate();
    let data = master.data_dir();
    master.sh(&format!(
        "data={}; rm -r $data/reserve; mkfs.ext4 -q -m 0 -d $data $data.img 600M
         mount -o loop $data.img $data",
        data.display()
    ));
    master.start(&[]);
}

fn fill_disk(master: &Machine) {
    let length = "$(($(df -B1 --output=avail . | tail -1) - 8000000))";
    master.sh(&format!("cd {}; fallocate -l {length} ballast", master.data_dir().display()));
}

/// Writes to a master's data directory wait until this is dropped.
struct HungDisk<'a>(&'a Machine);

impl<'a> HungDisk<'a> {
    fn of(master: &'a Machine) -> Self {
        // On a plain folder, this would freeze the host's file system.
        master.sh(&format!("mountpoint {0}; fsfreeze --freeze {0}", master.data_dir().display()));
        Self(master)
    }
}

impl Drop for HungDisk<'_> {
    fn drop(&mut self) {
        let _ = self.0.command("fsfreeze").arg("--unfreeze").arg(self.0.data_dir()).output();
    }
}
