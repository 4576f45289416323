//! Buckets that need more than SeaweedFS does, and the services of credentials: all played by one
//! server on loopback, whose address is the only one that a client is given.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;

use super::*;

/// The status and the body for the head of a request, which is in lower case.
type Answer = fn(&str) -> (u16, String);

struct Server {
    url: Url,
    heads: Arc<Mutex<Vec<String>>>,
    dir: tempfile::TempDir,
    _serving: JoinSet<()>,
}

impl Server {
    async fn start(answer: Answer, tls: Option<TlsAcceptor>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let scheme = if tls.is_some() { "https" } else { "http" };
        let url = format!("{scheme}://{}", listener.local_addr().expect("bound"));
        let (heads, mut serving) = (Arc::<Mutex<Vec<String>>>::default(), JoinSet::new());
        let log = Arc::clone(&heads);
        serving.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                match &tls {
                    Some(tls) => match tls.accept(stream).await {
                        Ok(stream) => serve(stream, answer, &log).await,
                        Err(_) => continue,
                    },
                    None => serve(stream, answer, &log).await,
                }
            }
        });
        let dir = tempfile::tempdir().expect("a folder");
        Self { url: url.parse().expect("a URL"), heads, dir, _serving: serving }
    }

    fn config(&self) -> Config {
        let key = AccessKey { id: "id".into(), secret: Sensitive("s".into()), session_token: None };
        Config {
            endpoint: Some(self.url.clone()),
            is_virtual_hosted: false,
            ca_file: None,
            skip_verify: false,
            region: "us-east-1".into(),
            bucket: "b".into(),
            folder: "f".into(),
            credentials: Credentials::Key(key),
            timeout: Duration::from_secs(60),
        }
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) -> PathBuf {
        let path = self.dir.path().join(name);
        std::fs::write(&path, content).expect("the folder is ours");
        path
    }

    /// Uploads so many bytes, and returns the heads of the requests.
    async fn upload(&self, config: &Config, bytes: usize) -> Result<Vec<String>, String> {
        let path = self.write("snapshot", vec![0; bytes]);
        let uploaded = async { Bucket::new(config)?.upload(&path, "s").await }.await;
        let heads = std::mem::take(&mut *self.heads.lock());
        uploaded.map(|()| heads).map_err(|error| format!("{error:#}"))
    }
}

async fn serve(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    answer: Answer,
    log: &Mutex<Vec<String>>,
) {
    let (mut stream, mut head) = (BufReader::new(stream), String::new());
    while stream.read_line(&mut head).await.expect("a line") > "\r\n".len() {}
    let head = head.to_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    stream.read_exact(&mut vec![0; length.unwrap_or(0)]).await.expect("the body");
    let (status, body) = answer(&head);
    log.lock().push(head);
    let response = format!("HTTP/1.0 {status} -\r\netag: 1\r\n\r\n{body}");
    stream.write_all(response.as_bytes()).await.expect("the client waits");
    stream.shutdown().await.expect("it closes");
}

/// One body serves as the answer to the beginning and to the end of an upload in parts.
fn accept(_: &str) -> (u16, String) {
    (200, "<Result><UploadId>u</UploadId><ETag>1</ETag></Result>".into())
}

fn refuse(status: u16, code: &str) -> (u16, String) {
    (status, format!("<Error><Code>{code}</Code><Message>no</Message></Error>"))
}

fn has_checksum(head: &str) -> bool {
    head.contains("\nx-amz-checksum-")
}

#[tokio::test]
async fn a_create_is_conditional_where_the_server_allows_it() {
    fn answer(head: &str) -> (u16, String) {
        match head.split_once(" http/").expect("a request").0 {
            "put /b/f/raced" if head.contains("if-none-match: *") => {
                refuse(412, "PreconditionFailed")
            }
            "put /b/f/plain" if head.contains("if-none-match") => refuse(400, "NotImplemented"),
            request if request.starts_with("put") => accept(head),
            _ => refuse(404, "NoSuchKey"),
        }
    }

    let server = Server::start(answer, None).await;
    let bucket = Bucket::new(&server.config()).expect("sound");
    // This server keeps nothing, so the fallback does not find its object again.
    // The second time it knows that the condition is refused.
    for (name, is_created, requests) in
        [("new", true, 2), ("raced", false, 2), ("plain", false, 4), ("plain", false, 3)]
    {
        assert_eq!(bucket.create(name, "content".into()).await.expect(name), is_created);
        assert_eq!(std::mem::take(&mut *server.heads.lock()).len(), requests, "{name}");
    }
}

#[tokio::test]
async fn a_newline_is_trimmed_from_a_key_and_refused_inside_it() {
    let server = Server::start(accept, None).await;
    let config = |id: &str| {
        let session_token = Some(Sensitive("t\r\n".into()));
        let key = AccessKey { id: id.into(), secret: Sensitive("s\n".into()), session_token };
        Config { credentials: Credentials::Key(key), ..server.config() }
    };
    let heads = server.upload(&config("id\n"), 1).await.expect("it is trimmed");
    assert!(heads[0].contains("credential=id/"), "{heads:?}");
    let error = server.upload(&config("i\nd"), 1).await.expect_err("no header takes it");
    assert!(error.contains("control character"), "{error}");
}

#[tokio::test]
async fn a_client_follows_the_key_in_its_file() {
    let server = Server::start(accept, None).await;
    let write =
        |id| server.write("key", format!("aws_access_key_id={id}\naws_secret_access_key=s"));
    let credentials = Credentials::File(KeyFile::open(&write("old"), None).expect("has a key"));
    let bucket = Bucket::new(&Config { credentials, ..server.config() }).expect("is valid");
    for id in ["old", "new"] {
        write(id);
        bucket.put("s", Bytes::new()).await.expect("is accepted");
        let head = server.heads.lock().pop().expect("was sent");
        assert!(head.contains(&format!("credential={id}/")), "{head}");
    }
}

#[tokio::test]
async fn only_a_bucket_that_asks_for_checksums_gets_them() {
    let with_lock: Answer = |head| match head.starts_with("put ") && !has_checksum(head) {
        true => refuse(400, "InvalidRequest"),
        false => accept(head),
    };
    let two_parts = usize::try_from(PART_BYTES).expect("it fits") + 1;
    let requests = async |answer, bytes| {
        let server = Server::start(answer, None).await;
        let heads = server.upload(&server.config(), bytes).await?;
        let names = heads.iter().map(|head| {
            let method = head.split(' ').next().expect("a method");
            format!("{method}{}", if has_checksum(head) { "+sum" } else { "" })
        });
        Ok::<_, String>(Vec::from_iter(names).join(" "))
    };
    assert_eq!(requests(accept as Answer, 1).await.as_deref(), Ok("put"));
    assert_eq!(requests(with_lock, 1).await.as_deref(), Ok("put put+sum"));
    assert_eq!(
        requests(with_lock, two_parts).await.as_deref(),
        Ok("post put delete post+sum put+sum put+sum post")
    );
    assert_eq!(
        requests(|_| refuse(400, "InvalidRequest"), 1).await,
        Err("cannot upload s3://b/f/s: the server answers InvalidRequest: no".into())
    );
}

#[tokio::test]
async fn a_demand_for_checksums_is_remembered() {
    let with_lock: Answer =
        |head| if has_checksum(head) { accept(head) } else { refuse(400, "InvalidRequest") };
    let server = Server::start(with_lock, None).await;
    let bucket = Bucket::new(&server.config()).expect("sound");
    for (folder, requests) in [("first", 2), ("second", 1)] {
        bucket.below(folder).put("s", "content".into()).await.expect("is accepted");
        assert_eq!(std::mem::take(&mut *server.heads.lock()).len(), requests, "{folder}");
    }
}

#[tokio::test]
async fn only_failures_that_a_wait_may_mend_are_passing() {
    let by_name: Answer = |head| refuse(head["get /b/f/".len()..][..3].parse().expect("one"), "No");
    let server = Server::start(by_name, None).await;
    let bucket = Bucket::new(&server.config()).expect("sound");
    let is_passing = async |name| crate::is_passing(&bucket.get(name).await.expect_err(name));
    for (status, expected) in [("503", true), ("429", true), ("501", false), ("403", false)] {
        assert_eq!(is_passing(status).await, expected, "{status}");
    }

    drop(server);
    tokio::task::yield_now().await;
    assert!(is_passing("200").await, "the connection is refused");
}

#[tokio::test]
async fn a_patient_read_outlasts_an_outage_and_reports_it() {
    static IS_OVER: AtomicBool = AtomicBool::new(false);
    let answer: Answer = |head| match IS_OVER.load(Relaxed) {
        _ if head.contains("/secret") => refuse(403, "AccessDenied"),
        true => refuse(404, "NoSuchKey"),
        false => refuse(503, "SlowDown"),
    };
    let server = Server::start(answer, None).await;
    let location = crate::Location::from(Bucket::new(&server.config()).expect("sound"));
    let location = location.patient(|line| {
        assert!(line.contains("SlowDown: no; trying again"), "{line}");
        IS_OVER.store(true, Relaxed);
    });
    assert_eq!(location.below("a").get("b").await.expect("it has waited"), None);
    assert!(crate::is_refusal(&location.get("secret").await.expect_err("no wait mends that")));
}

#[tokio::test]
async fn all_files_below_a_folder_are_listed_page_by_page() {
    fn answer(head: &str) -> (u16, String) {
        assert!(head.contains("prefix=f%2f") && !head.contains("delimiter"), "{head}");
        let (key, rest) = match head.contains("continuation-token=next") {
            true => ("f/data/00/b", ""),
            false => ("f/a", "<NextContinuationToken>next</NextContinuationToken>"),
        };
        let time = "<LastModified>2030-01-01T00:00:00Z</LastModified>";
        let file = format!("<Contents><Key>{key}</Key><Size>1</Size>{time}</Contents>");
        (200, format!("<ListBucketResult>{file}{rest}</ListBucketResult>"))
    }

    let server = Server::start(answer, None).await;
    let files = Bucket::new(&server.config()).expect("sound").list_all().await.expect("listed");
    let names: Vec<_> = files.iter().map(|file| &file.name).collect();
    assert_eq!(names, ["a", "data/00/b"]);
}

#[tokio::test]
async fn the_bucket_is_in_the_path_unless_it_is_in_the_host() {
    let server = Server::start(accept, None).await;
    for (is_virtual_hosted, line) in [(false, "put /b/f/s "), (true, "put /f/s ")] {
        let config = Config { is_virtual_hosted, ..server.config() };
        let heads = server.upload(&config, 1).await.expect("uploaded");
        assert!(heads[0].starts_with(line), "{heads:?}");
    }
}

/// As `openssl req -x509` makes it: self-signed, and marked as a CA.
fn self_signed() -> (TlsAcceptor, String) {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
    let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).expect("a name");
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let certificate = params.self_signed(&key).expect("signed");
    let config = ServerConfig::builder_with_provider(base::tls::provider())
        .with_safe_default_protocol_versions()
        .expect("it has them")
        .with_no_client_auth()
        .with_single_cert(
            vec![certificate.der().clone()],
            PrivateKeyDer::Pkcs8(key.serialize_der().into()),
        );
    (Arc::new(config.expect("they fit")).into(), certificate.pem())
}

#[tokio::test]
async fn the_servers_own_certificate_serves_as_its_ca() {
    let (tls, own) = self_signed();
    let server = Server::start(accept, Some(tls)).await;
    let upload = async |pem: &str, skip_verify| {
        let ca_file = Some(server.write("ca.pem", pem));
        server.upload(&Config { ca_file, skip_verify, ..server.config() }, 1).await
    };
    upload(&own, false).await.expect("trusted");
    let other = self_signed().1;
    assert!(upload(&other, false).await.expect_err("refused").contains("invalid peer certificate"));
    upload(&other, true).await.expect("not verified");
    assert!(upload("", false).await.expect_err("empty").contains("holds no certificate"));
}

/// Gives out a key that is named after the service, to a client that shows the token.
fn give_keys(head: &str) -> (u16, String) {
    const END: &str = "2100-01-01T00:00:00Z";
    let json = |id: &str| {
        let key = serde_json::json!({
            "AccessKeyId": id, "SecretAccessKey": "s", "Token": "t", "Expiration": END,
        });
        (200, key.to_string())
    };
    let xml = format!(
        "<Response><AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>web</AccessKeyId>\
         <SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken><Expiration>{END}\
         </Expiration></Credentials></AssumeRoleWithWebIdentityResult></Response>"
    );
    match head.split([' ', '?']).nth(1).expect("a path") {
        "/sts" if head.contains("rolearn=arn&") && head.contains("token=hush ") => (200, xml),
        "/agent" if head.contains("authorization: hush") => json("container"),
        "/latest/api/token" | "/latest/meta-data/iam/security-credentials/" => (200, "r".into()),
        "/latest/meta-data/iam/security-credentials/r" => json("machine"),
        "/b/f/s" => accept(head),
        _ => refuse(403, "AccessDenied"),
    }
}

#[tokio::test]
async fn each_role_signs_with_the_key_of_its_own_service() {
    let server = Server::start(give_keys, None).await;
    let token = server.write("token", "hush").display().to_string();
    let url = &server.url;
    let env = |name: &str| match name {
        "AWS_ENDPOINT_URL_STS" => Some(format!("{url}sts")),
        "AWS_CONTAINER_CREDENTIALS_FULL_URI" => Some(format!("{url}agent")),
        "AWS_EC2_METADATA_SERVICE_ENDPOINT" => Some(url.to_string()),
        "AWS_ROLE_ARN" => Some("arn".to_owned()),
        _ => name.ends_with("_TOKEN_FILE").then(|| token.clone()),
    };
    let without_web = |name: &str| env(name).filter(|_| !name.contains("WEB_IDENTITY"));
    let of_process = |env: Environment<'_>| Role::of_process(env, "r").ok().flatten().expect("one");
    let upload = async |role: Role| {
        assert_eq!(role.server.origin(), url.origin());
        let config = Config { credentials: Credentials::Role(role), ..server.config() };
        server.upload(&config, 1).await
    };
    for (role, key) in [
        (of_process(&env), "web"),
        (of_process(&without_web), "container"),
        (Role::of_instance(&env).expect("valid"), "machine"),
    ] {
        let put = upload(role).await.expect(key).pop().expect("a request");
        assert!(put.contains(&format!("credential={key}/")), "{put}");
        assert!(put.contains("x-amz-security-token: t"), "{put}");
    }
    server.write("token", "stale");
    let error = upload(of_process(&env)).await.expect_err("no other role stands in");
    assert!(error.contains("cannot get a key for arn at") && error.contains("AccessDenied"));
    assert!(!error.contains("stale"), "{error}");
}
