//! An S3 server in memory whose bucket `backups` refuses overwrites and deletions, as R2's bucket
//! locks do. It records each request, checks no signature, and takes no uploads in parts.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use jiff::Timestamp;
use nix::sched::{CloneFlags, setns};
use tests::world::World;

pub(super) const PORT: u16 = 8333;

/// A request that the server has answered.
#[derive(Debug, Clone)]
pub(super) struct Request {
    /// The HTTP method, or `LIST`.
    pub(super) kind: String,
    /// The object's key, or the prefix of a listing.
    pub(super) key: String,
    pub(super) status: u16,
}

#[derive(Default)]
struct State {
    objects: BTreeMap<String, (Timestamp, Vec<u8>)>,
    requests: Vec<Request>,
}

pub(super) struct LockedBucket(Arc<Mutex<State>>);

/// The status, further header lines, and the body.
type Answer = (u16, String, Vec<u8>);

impl LockedBucket {
    /// Serves in the network namespace of `world`, until the test's process ends.
    pub(super) fn start(world: &World) -> Self {
        let network = File::open(world.path()).expect("the namespace exists");
        let bind = move || {
            setns(network, CloneFlags::CLONE_NEWNET).expect("root may enter it");
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)).expect("the port is free")
        };
        let listener = thread::spawn(bind).join().expect("it listens");

        let state = Arc::<Mutex<State>>::default();
        let shared = Arc::clone(&state);
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let state = Arc::clone(&shared);
                thread::spawn(move || serve(stream, &state));
            }
        });
        Self(state)
    }

    /// All requests so far, oldest first.
    pub(super) fn requests(&self) -> Vec<Request> {
        self.0.lock().expect("no panic").requests.clone()
    }
}

/// Answers one request, and closes the connection.
fn serve(stream: TcpStream, state: &Mutex<State>) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    let lines = reader.by_ref().lines().map_while(Result::ok);
    let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    let mut first = head.first().into_iter().flat_map(|line| line.split(' '));
    let (Some(method), Some(target)) = (first.next(), first.next()) else { return Ok(()) };
    let headers: BTreeMap<_, _> = head.iter().filter_map(|line| line.split_once(": ")).collect();

    let length = headers.get("content-length").map_or(0, |it| it.parse().expect("a number"));
    let mut body = vec![0; length];
    reader.read_exact(&mut body)?;

    let target = target.replace("%2F", "/");
    let (status, more, body) =
        state.lock().expect("no panic").answer(method, &target, &headers, body);
    let mut stream = reader.into_inner();
    let length = body.len();
    write!(stream, "HTTP/1.1 {status} -\r\nconnection: close\r\netag: \"0\"\r\n{more}")?;
    write!(stream, "content-length: {length}\r\n\r\n")?;
    stream.write_all(if method == "HEAD" { &[] } else { &body })
}

impl State {
    fn answer(
        &mut self,
        method: &str,
        target: &str,
        headers: &BTreeMap<&str, &str>,
        body: Vec<u8>,
    ) -> Answer {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let query: BTreeMap<_, _> = query.split('&').filter_map(|it| it.split_once('=')).collect();
        let Some(key) = path.strip_prefix("/backups") else { return refusal(404, "NoSuchBucket") };
        let (kind, key) = match query.get("prefix") {
            Some(prefix) => ("LIST", *prefix),
            None => (method, key.trim_start_matches('/')),
        };

        let answer = match (kind, self.objects.get(key)) {
            ("LIST", _) => self.list(key, query.contains_key("delimiter")),
            ("GET" | "HEAD", Some((time, content))) => read(*time, content, headers.get("range")),
            ("GET" | "HEAD", None) => refusal(404, "NoSuchKey"),
            ("PUT", None) => {
                self.objects.insert(key.to_owned(), (Timestamp::now(), body));
                (200, String::new(), Vec::new())
            }
            ("PUT", Some(_)) if headers.contains_key("if-none-match") => {
                refusal(412, "PreconditionFailed")
            }
            _ => refusal(403, "AccessDenied"),
        };
        self.requests.push(Request { kind: kind.into(), key: key.into(), status: answer.0 });
        answer
    }

    fn list(&self, prefix: &str, has_delimiter: bool) -> Answer {
        let mut items = BTreeSet::new();
        for (key, (time, content)) in &self.objects {
            let Some(name) = key.strip_prefix(prefix) else { continue };
            items.insert(match name.split_once('/') {
                Some((folder, _)) if has_delimiter => {
                    format!("<CommonPrefixes><Prefix>{prefix}{folder}/</Prefix></CommonPrefixes>")
                }
                _ => format!(
                    "<Contents><Key>{key}</Key><Size>{}</Size>\
                     <LastModified>{time:.0}</LastModified></Contents>",
                    content.len()
                ),
            });
        }
        let items: String = items.into_iter().collect();
        (200, String::new(), format!("<ListBucketResult>{items}</ListBucketResult>").into())
    }
}

fn read(time: Timestamp, content: &[u8], range: Option<&&str>) -> Answer {
    let modified = format!("last-modified: {}\r\n", time.strftime("%a, %d %b %Y %T GMT"));
    let Some((first, last)) = range.and_then(|it| it.strip_prefix("bytes=")?.split_once('-'))
    else {
        return (200, modified, content.to_vec());
    };

    let first: usize = first.parse().expect("a number");
    let last = last.parse::<usize>().expect("a number").min(content.len() - 1);
    let headers = format!("{modified}content-range: bytes {first}-{last}/{}\r\n", content.len());
    (206, headers, content[first..=last].to_vec())
}

fn refusal(status: u16, code: &str) -> Answer {
    let body = format!("<Error><Code>{code}</Code><Message>{code}</Message></Error>");
    (status, String::new(), body.into())
}
