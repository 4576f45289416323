//! A hub and its members, each a cluster of one machine, on the network of one [`Machines`].
//!
//! The first member is that local cluster itself. Its master is moved out of `Machines::masters`.

mod membership;
mod placement;
mod problems;
mod safeguards;
mod services;

use std::ops::Deref;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tests::machines::{Kubectl, Machine, Machines};
use tests::world::run;

/// One federation runs at a time: two would starve each other on a small machine.
static RUNNING: Mutex<()> = Mutex::new(());

struct Federation {
    hub: Cluster,
    members: Vec<Cluster>,
    machines: Machines,
    _running: MutexGuard<'static, ()>,
}

/// The hub or a member. It is a [`Kubectl`] from the host, which reaches no machine that is cut off.
struct Cluster {
    name: String,
    machine: Machine,
    client: Kubectl,
}

impl Federation {
    /// Starts a hub with `hub_flags`, and members with disjoint ranges that have joined it.
    fn up(test: &str, names: &[&str], hub_flags: &[&str]) -> Self {
        let running = RUNNING.lock().unwrap_or_else(PoisonError::into_inner);
        let mut machines = Machines::up(test, 1, 0, &[]);
        let hub = Cluster::new(&machines, "hub", machines.add("hub"));
        hub.spawn_hub(hub_flags);
        let first = machines.masters.remove(0);
        let mut members = vec![Cluster::new(&machines, names[0], first)];
        for (nth, name) in (1..).zip(&names[1..]) {
            let member = Cluster::new(&machines, name, machines.add(name));
            let pods = format!("--cluster-cidr=10.{}.0.0/16", 244 + nth);
            let services = format!("--service-cidr=10.{}.0.0/16", 112 + nth);
            member.machine.spawn(&mut member.machine.up_command(&[&pods, &services]));
            members.push(member);
        }
        let federation = Self { hub, members, machines, _running: running };
        federation.hub.machine.wait_ready();
        std::thread::scope(|scope| {
            for member in &federation.members {
                scope.spawn(|| {
                    member.machine.wait_ready();
                    federation.join(member, &[]);
                });
            }
        });
        federation
    }

    /// A further cluster, started with these flags of `up`. It has not joined.
    fn add(&self, name: &str, flags: &[&str]) -> Cluster {
        let cluster = Cluster::new(&self.machines, name, self.machines.add(name));
        cluster.machine.start(flags);
        cluster
    }

    fn member(&self, name: &str) -> &Cluster {
        self.members.iter().find(|member| member.name == name).expect("it is a member")
    }

    /// Joins by a new token, waits until the member is healthy, and returns what `join` printed.
    fn join(&self, cluster: &Cluster, flags: &[&str]) -> String {
        let (url, token) = (self.hub.machine.url(), self.hub.federation(&["token"]));
        let words = ["join", &url, "--token", token.trim(), "--name", &cluster.name];
        let printed = cluster.federation(&[&words, flags].concat());
        self.wait_for_health(&cluster.name, true);
        printed
    }

    fn wait_for_health(&self, name: &str, is_healthy: bool) {
        let (profile, what) = (
            format!("clusterprofile {name} -n federation-system"),
            format!("the health of {name} is {is_healthy}"),
        );
        self.hub.eventually_json(&profile, &what, |profile| {
            let status = &profile["status"]["conditions"][0]["status"];
            status == if is_healthy { "True" } else { "Unknown" }
        });
    }
}

impl Cluster {
    fn new(machines: &Machines, name: &str, machine: Machine) -> Self {
        let home = machines.data_dir().join("machines").join(machine.name());
        let client = Kubectl::new(Arc::clone(&machines.world), &home).at(&machine.url());
        Self { name: name.to_owned(), machine, client }
    }

    /// Starts `federation up` at [`Machine::url`]; [`Machine::wait_ready`] waits for it.
    fn spawn_hub(&self, flags: &[&str]) {
        let words = [&["federation", "up", "--api-port=6443"], flags].concat();
        self.machine.spawn(&mut self.machine.orchestrator_command(&words));
    }

    /// `orchestrator federation ARGS` on its machine.
    fn federation_command(&self, args: &[&str]) -> std::process::Command {
        let mut command = self.machine.orchestrator_command(&[&["federation"], args].concat());
        command.arg("--kubeconfig").arg(self.kubeconfig());
        command
    }

    /// Runs [`Self::federation_command`], and returns its standard output.
    fn federation(&self, args: &[&str]) -> String {
        run(&mut self.federation_command(args))
    }
}

impl Deref for Cluster {
    type Target = Kubectl;

    fn deref(&self) -> &Kubectl {
        &self.client
    }
}
