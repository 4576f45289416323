//! Enough of S3 for a backup, in memory and on loopback. A test decides what becomes of each request.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

/// What happens to a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    Served,
    Refused,
    Unavailable,
    /// It is carried out, and answered with an error.
    AnswerLost,
    /// It is not carried out, and not answered until the rule changes.
    Held,
}

/// Takes the first line of the request.
type Rule = Box<dyn FnMut(&str) -> Fate + Send>;

struct State {
    objects: BTreeMap<String, Vec<u8>>,
    rule: Rule,
    held: Vec<TcpStream>,
    /// The keys that a request would have overwritten, which is refused as in a locked bucket.
    overwrites: Vec<String>,
}

/// Its threads end with the test's process.
pub(super) struct MockS3 {
    pub(super) flag: String,
    state: Arc<Mutex<State>>,
}

impl MockS3 {
    pub(super) fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let flag = format!("--backup-s3-endpoint=http://{}", listener.local_addr().expect("bound"));
        let rule = Box::new(|_: &str| Fate::Served);
        let state =
            State { objects: BTreeMap::new(), rule, held: Vec::new(), overwrites: Vec::new() };
        let state = Arc::new(Mutex::new(state));
        let shared = Arc::clone(&state);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let state = Arc::clone(&shared);
                std::thread::spawn(move || serve(stream, &state));
            }
        });
        Self { flag, state }
    }

    /// Also closes the connections of the requests that are held.
    pub(super) fn set(&self, rule: impl FnMut(&str) -> Fate + Send + 'static) {
        let mut state = self.state.lock().expect("no thread panics");
        state.rule = Box::new(rule);
        state.held.clear();
    }

    /// Serves so many requests, and holds the later ones.
    pub(super) fn hold_after(&self, requests: usize) {
        let mut served = 0..requests;
        self.set(move |_| served.next().map_or(Fate::Held, |_| Fate::Served));
    }

    pub(super) fn overwrites(&self) -> Vec<String> {
        self.state.lock().expect("no thread panics").overwrites.clone()
    }

    pub(super) fn is_holding(&self) -> bool {
        !self.state.lock().expect("no thread panics").held.is_empty()
    }
}

fn serve(mut stream: TcpStream, state: &Mutex<State>) -> io::Result<()> {
    let mut reader = BufReader::new(&stream);
    let lines = reader.by_ref().lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body)?;
    let Some(request) = head.first() else { return Ok(()) };
    let mut state = state.lock().expect("no thread panics");
    let refusal = (403, b"<Error><Code>AccessDenied</Code></Error>".to_vec());
    let (status, content) = match (state.rule)(request) {
        Fate::Served => carry_out(&mut state, request, body),
        Fate::Refused => refusal,
        Fate::Unavailable => (503, Vec::new()),
        Fate::AnswerLost => {
            carry_out(&mut state, request, body);
            refusal
        }
        Fate::Held => {
            state.held.push(stream);
            return Ok(());
        }
    };
    drop(state);
    let head = format!(
        "HTTP/1.1 {status} X\r\nContent-Length: {}\r\nETag: \"0\"\r\nConnection: close\r\n\
         Last-Modified: Tue, 01 Jan 2030 00:00:00 GMT\r\n\r\n",
        content.len()
    );
    stream.write_all(&[head.as_bytes(), &content].concat())
}

fn carry_out(state: &mut State, line: &str, body: Vec<u8>) -> (u16, Vec<u8>) {
    let objects = &mut state.objects;
    let line = line.replace("%2F", "/");
    let [method, target, _] = line.split(' ').collect::<Vec<_>>()[..] else { panic!("{line}") };
    if let Some(prefix) = target.split(['?', '&']).find_map(|part| part.strip_prefix("prefix=")) {
        return (200, list(objects, prefix).into_bytes());
    }
    let key = target.strip_prefix("/backups/").expect("the only bucket");
    match method {
        "PUT" if objects.contains_key(key) => {
            state.overwrites.push(key.to_owned());
            return (403, Vec::new());
        }
        "PUT" => drop(objects.insert(key.to_owned(), body)),
        "DELETE" => drop(objects.remove(key)),
        _ => return objects.get(key).map_or((404, Vec::new()), |object| (200, object.clone())),
    }
    (200, Vec::new())
}

fn list(objects: &BTreeMap<String, Vec<u8>>, prefix: &str) -> String {
    let items = objects.iter().filter_map(|(key, object)| {
        Some(match key.strip_prefix(prefix)?.split_once('/') {
            Some((folder, _)) => {
                format!("<CommonPrefixes><Prefix>{prefix}{folder}/</Prefix></CommonPrefixes>")
            }
            None => format!(
                "<Contents><Key>{key}</Key><Size>{}</Size>\
                 <LastModified>2030-01-01T00:00:00Z</LastModified></Contents>",
                object.len()
            ),
        })
    });
    let items: String = items.collect::<BTreeSet<_>>().into_iter().collect();
    format!("<ListBucketResult>{items}</ListBucketResult>")
}
