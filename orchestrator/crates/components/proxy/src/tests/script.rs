//! Golden scripts of the plan: one file per behaviour in `scripts/`.
//!
//! `service NAME ADDRESS PORT…` and `slice NAME ENDPOINT…` describe a Service, `apply NAME…` takes the
//! named ones in and prints what changes, `gone NAME` removes one, `all` prints every element. After
//! each step the elements applied so far must be exactly those the plan would write from nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fmt::Write as _;
use std::net::IpAddr;

use api::HasFamily as _;
use api::ip::octets;
use goldenscript::{Argument, Command, Context, Runner};

use super::super::plan::{
    Backend, Changes, Element, Endpoint, Flow, Frontend, Plan, Protocol, Service, ServicePort,
    Slice,
};

#[derive(Default)]
struct Script {
    plan: Plan,
    services: BTreeMap<String, Service>,
    slices: BTreeMap<String, Vec<Slice>>,
    kernel: BTreeSet<Element>,
}

impl Runner for Script {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Result<String, Box<dyn Error>> {
        let words = command.args.iter().map(|arg| match arg {
            Argument::Positional(word) => Ok(word.clone()),
            other => Err(format!("unexpected argument {other}")),
        });
        let mut words = words.collect::<Result<Vec<String>, _>>()?.into_iter();
        let name = words.next().unwrap_or_default();
        let rest: Vec<String> = words.collect();
        match command.name.as_str() {
            "service" => {
                self.services.insert(name, service(&rest)?);
                Ok(String::new())
            }
            "slice" => {
                self.slices.entry(name).or_default().push(slice(&rest)?);
                Ok(String::new())
            }
            "reslice" => {
                self.slices.insert(name, vec![slice(&rest)?]);
                Ok(String::new())
            }
            "apply" => Ok(self.apply(&name)),
            "gone" => {
                self.services.remove(&name);
                Ok(self.apply(&name))
            }
            "flow" => self.flow(&name, &rest),
            "all" => Ok(self.plan.everything().iter().map(|element| show(' ', element)).collect()),
            other => Err(format!("no command {other}").into()),
        }
    }
}

impl Script {
    fn apply(&mut self, name: &str) -> String {
        let slices = self.slices.get(name).map_or(&[][..], Vec::as_slice);
        let changes = self.plan.set(name, self.services.get(name), slices);
        self.commit(&changes);
        let removed = changes.remove.iter().map(|element| show('-', element));
        let added = changes.add.iter().map(|element| show('+', element));
        let again = changes.again.iter().map(|name| format!("again {name}\n"));
        removed.chain(added).chain(again).collect()
    }

    /// `flow 10.96.0.10/53 10.244.0.5/53`: whether a flow to the first, answered by the second, may stay.
    fn flow(&self, to: &str, rest: &[String]) -> Result<String, Box<dyn Error>> {
        let backend = |text: &str| -> Result<Backend, Box<dyn Error>> {
            let (address, port) = text.split_once('/').ok_or("an address and a port")?;
            Ok(Backend { address: address.parse()?, port: port.parse()? })
        };
        let flow = Flow { to: backend(to)?, from: backend(rest.first().ok_or("who answers?")?)? };
        let is_local = |address: IpAddr| octets(address)[0] == 192;
        let is_pod = |address: IpAddr| octets(address)[..2] == [10, 244];
        let stale = self.plan.is_stale(&flow, is_local, is_pod);
        Ok(if stale { "ends\n" } else { "stays\n" }.to_owned())
    }

    /// Does what the kernel does: a removal must find its element, an addition must not.
    fn commit(&mut self, changes: &Changes) {
        for element in &changes.remove {
            assert!(self.kernel.remove(element), "{element:?} is not there to remove");
        }
        for element in &changes.add {
            assert!(self.kernel.insert(*element), "{element:?} is there already");
        }
        let everything: BTreeSet<Element> = self.plan.everything().into_iter().collect();
        assert_eq!(self.kernel, everything, "changes add up to the whole");
    }
}

fn show(sign: char, element: &Element) -> String {
    let frontend = |Frontend { address, protocol, port, internal }| {
        format!("{address} {protocol:?} {port}{}", if internal { " internal" } else { "" })
    };
    let mut line = format!("{sign} ");
    let _ = match *element {
        Element::Service { frontend: at, count, affinity } => {
            let affinity = affinity.map(|seconds| format!(" for {seconds} s")).unwrap_or_default();
            writeln!(line, "svc {} -> c{count}{affinity}", frontend(at))
        }
        Element::Endpoint { frontend: at, index, backend: Backend { address, port } } => {
            writeln!(line, "ep {} #{index} -> {address}:{port}", frontend(at))
        }
        Element::Sticky { frontend: at, backend: Backend { address, port } } => {
            writeln!(line, "sticky {} {address}:{port}", frontend(at))
        }
        Element::Closed(at) => writeln!(line, "closed {}", frontend(at)),
        Element::Dropped(at) => writeln!(line, "dropped {}", frontend(at)),
        Element::Restricted(at) => writeln!(line, "restricted {}", frontend(at)),
        Element::Admitted { frontend: at, sources } => {
            writeln!(line, "admitted {} {sources}", frontend(at))
        }
        Element::Hairpin(address) => writeln!(line, "hairpin {address}"),
        Element::Remote(address) => writeln!(line, "remote {address}"),
        Element::Pod(address) => writeln!(line, "pod {address}"),
    };
    line
}

/// `10.96.0.10 http/TCP/80 dns/UDP/53 web/TCP/80/30080 outside/192.0.2.7 affinity/60 local local-outside`
fn service(words: &[String]) -> Result<Service, Box<dyn Error>> {
    let mut service = Service::default();
    for word in words {
        match word.split('/').collect::<Vec<_>>()[..] {
            ["outside", address] => service.external.push(address.parse()?),
            ["affinity", seconds] => service.affinity = Some(seconds.parse()?),
            ["local"] => service.local_only = true,
            ["local-outside"] => service.external_local_only = true,
            [address] => service.addresses.push(address.parse()?),
            [name, protocol, port] => service.ports.push(port_of(name, protocol, port)?),
            [name, protocol, port, node] => {
                let port = port_of(name, protocol, port)?;
                let node_addresses =
                    service.addresses.iter().map(|ip| ip.family().unspecified()).collect();
                let node_port = Some(node.parse()?);
                service.ports.push(ServicePort { node_port, node_addresses, ..port });
            }
            _ => return Err(format!("cannot read {word}").into()),
        }
    }
    Ok(service)
}

/// `http/TCP/8080 10.244.0.5 10.244.0.6/starting 10.244.0.7/stopping 10.244.1.2/remote`. After a
/// `+` come the hints: `node`, `other-node`, `zone` and `other-zone`.
fn slice(words: &[String]) -> Result<Slice, Box<dyn Error>> {
    let mut slice = Slice::default();
    for word in words {
        if let [name, protocol, port] = word.split('/').collect::<Vec<_>>()[..] {
            slice.ports.push(port_of(name, protocol, port)?);
            continue;
        }
        let hints: Vec<&str> = word.split('+').collect();
        let has = |hint: &str| hints.contains(&hint);
        let hint = |own, other| (has(own) || has(other)).then(|| has(own));
        let (address, state) = hints[0].split_once('/').unwrap_or((hints[0], "ready"));
        slice.endpoints.push(Endpoint {
            address: address.parse()?,
            ready: matches!(state, "ready" | "remote"),
            serving: matches!(state, "ready" | "remote" | "stopping"),
            terminating: matches!(state, "stopping" | "dead"),
            local: state != "remote",
            for_node: hint("node", "other-node"),
            for_zone: hint("zone", "other-zone"),
        });
    }
    Ok(slice)
}

fn port_of(name: &str, protocol: &str, port: &str) -> Result<ServicePort, Box<dyn Error>> {
    let protocol = Protocol::parse(Some(protocol)).ok_or("no such protocol")?;
    Ok(ServicePort {
        name: name.to_owned(),
        protocol,
        port: port.parse()?,
        ..ServicePort::default()
    })
}

fn run(script: &str) {
    let path = format!("{}/src/tests/scripts/{script}", env!("CARGO_MANIFEST_DIR"));
    goldenscript::run(&mut Script::default(), path).expect("the script holds");
}

#[test]
fn a_service_comes_and_goes() {
    run("life");
}

#[test]
fn endpoints_keep_their_numbers() {
    run("numbers");
}

#[test]
fn stopping_endpoints_are_the_last_resort() {
    run("stopping");
}

#[test]
fn ports_are_joined_by_name() {
    run("ports");
}

#[test]
fn node_ports_lead_to_the_same_endpoints() {
    run("node_port");
}

#[test]
fn external_addresses_follow_their_own_policy() {
    run("outside");
}

#[test]
fn hints_keep_traffic_near_when_all_endpoints_have_them() {
    run("hints");
}

#[test]
fn clients_stay_with_their_endpoint() {
    run("affinity");
}

#[test]
fn flows_end_with_their_endpoint() {
    run("flows");
}

/// Goal: whatever the endpoints do, changes add up, numbers have no gap and survivors rarely move.
/// Method: random sets of endpoints one after the other; the script runner's own checks, plus a bound on
/// how much one step may write.
#[test]
fn any_sequence_of_endpoint_sets_adds_up() {
    use proptest::prelude::*;
    let steps = prop::collection::vec(prop::collection::btree_set(1u8..12, 0..8), 1..12);
    proptest!(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() }, |(steps in steps)| {
        let mut script = Script::default();
        let words = ["10.96.0.10".to_owned(), "a/TCP/80".to_owned()];
        script.services.insert("s".into(), service(&words).expect("a service"));
        let mut before = BTreeSet::new();
        for step in steps {
            let mut words = vec!["a/TCP/8080".to_owned()];
            words.extend(step.iter().map(|last| format!("10.244.0.{last}")));
            script.slices.insert("s".into(), vec![slice(&words).expect("a slice")]);
            let written = script.apply("s").lines().filter(|line| line.contains("ep ")).count();
            let changed = before.symmetric_difference(&step).count();
            prop_assert!(written <= 3 * changed, "{written} elements written for {changed} changes");
            before = step;
        }
    });
}

#[test]
fn an_endpoint_costs_the_same_among_ten_times_the_services() {
    let cost = |services: u8| {
        let mut plan = Plan::default();
        let mut set = |nth: u8, endpoint: &str| {
            let address = format!("10.96.0.{nth}");
            // All but the first wait for the external address.
            let words = [address.as_str(), "a/TCP/80", "outside/192.0.2.7"];
            let service = service(&words.map(String::from)).expect("a service");
            let slice = slice(&["a/TCP/8080", endpoint].map(String::from)).expect("a slice");
            plan.set(&nth.to_string(), Some(&service), &[slice])
        };
        (0..services).for_each(|nth| _ = set(nth, "10.244.0.5"));
        let before = controller_runtime::visits::total();
        (set(1, "10.244.0.6"), controller_runtime::visits::total() - before)
    };
    assert_eq!(cost(200), cost(20));
}
