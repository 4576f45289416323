//! Nothing is left out: every flag that works is read, every key of the file is known.

use super::*;

/// What is asked for by a start with these flags.
fn queried(args: &[&str]) -> BTreeSet<String> {
    let options = flags::from_args(args.iter().map(ToString::to_string));
    check::everything(&options);
    options.accepted().expect("they fit together").queried.into_inner()
}

/// Goal: no flag that is said to work is forgotten. Method: a start that has certificates, and one
/// that makes its own, ask for each, among members as towards clients.
#[test]
fn every_flag_that_works_is_asked_for() {
    let places = [
        "--listen-client-urls=https://127.0.0.1:1",
        "--advertise-client-urls=https://127.0.0.1:1",
        "--listen-peer-urls=https://127.0.0.1:2",
    ];
    let files = [
        "--name=x",
        "--cert-file=c",
        "--key-file=k",
        "--client-cert-auth",
        "--trusted-ca-file=t",
        "--peer-cert-file=c",
        "--peer-key-file=k",
        "--peer-client-cert-auth",
        "--peer-trusted-ca-file=t",
        "--auto-compaction-retention=1h",
        "--enable-log-rotation",
        "--log-outputs=/tmp/x.log",
    ];
    let mut asked_for = queried(&[places.as_slice(), &files].concat());
    asked_for.extend(queried(
        &[places.as_slice(), &["--name=x", "--auto-tls", "--peer-auto-tls"]].concat(),
    ));
    asked_for.extend(queried(&["--discovery-token=t", "--discovery-endpoints=127.0.0.1:1"]));
    asked_for.extend(queried(&["--backup-url=d"]));
    // These are looked at before all others.
    let first = ["config-file", "version"];
    let works = |flag: &&table::Flag| flag.support == table::Support::Works;
    let forgotten: Vec<&str> = table::groups()
        .flat_map(|(_, flags)| flags)
        .filter(works)
        .map(|flag| flag.name)
        .filter(|name| !first.contains(name) && !asked_for.contains(*name))
        .collect();
    assert_eq!(forgotten, [""; 0]);
}

/// The options of etcd 3.4 to 3.7: each one's type, or `key`, and its name.
fn options_of_etcd() -> Vec<(&'static str, &'static str)> {
    let lines = include_str!("etcd-options.txt").lines().filter_map(|line| line.split_once(": "));
    let options = lines.flat_map(|(kind, names)| names.split(' ').map(move |name| (kind, name)));
    let options: Vec<_> = options.collect();
    assert!(options.len() > 250, "the list is not understood");
    options
}

#[test]
fn every_flag_and_variable_of_etcd_is_taken() {
    for (kind, name) in options_of_etcd().into_iter().filter(|(kind, _)| *kind != "key") {
        let flag = table::find(name).expect(name);
        assert_eq!(flag.kind == table::Kind::Switch, kind == "bool", "{name}");
        let value = match kind {
            "bool" => "true",
            "number" => "7",
            "duration" => "7s",
            _ => flag.default,
        };
        flags::from_args(std::iter::once(format!("--{name}={value}"))).accepted().expect(name);

        let mut options = flags::RawOptions::default();
        let variable = (flags::env_name(flag), value.to_owned());
        flags::add_env(&mut options, std::iter::once(variable));
        assert!(options.text(name) == value || name == "version", "{name}");

        if let table::Support::Renamed(successor) = flag.support {
            let new = table::find(successor).expect(successor);
            assert_eq!((new.kind, new.default), (flag.kind, flag.default), "{name}");
            assert_eq!(options.text(successor), value, "{name}");
        }
        if let table::Support::Gate(gate) = flag.support {
            let gates = check::everything(&options).gates;
            assert!(gates.iter().any(|(other, _, is_on)| other == gate && is_on), "{name}");
        }
        options.accepted().expect(name);
    }
}

#[test]
fn every_key_of_etcds_file_is_known() {
    for (_, path) in options_of_etcd().into_iter().filter(|(kind, _)| *kind == "key") {
        let text =
            path.rsplit('.').fold("null".to_owned(), |inner, key| format!("{{{key}: {inner}}}"));
        let said =
            file::from_yaml(&text).and_then(flags::RawOptions::accepted).expect(path).warnings;
        assert!(said.iter().all(|line| line.contains("changes nothing: ")), "{said:?}");
    }
    let options = file::from_yaml("no-such-key: null\n").expect("only a warning");
    assert_eq!(options.warnings.len(), 1);
}
