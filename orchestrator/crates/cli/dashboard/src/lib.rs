//! `orchestrator dashboard`: the pages of `assets/`, and the server that connects them to the API.
//!
//! The server is a client with the user's kubeconfig, on a port of its own. On the API server's port a
//! browser would warn of the certificate, and any pod could serve scripts on the same origin.
//!
//! `routes` answers requests, after `guard` and `login` have let them in. `socket` carries all
//! watches, logs and terminals of a page, because a browser opens only six connections to a host.
//! `contexts` has an `upstream` for each cluster that a page shows.

mod assets;
mod browser;
mod contexts;
mod diagnose;
mod diff;
mod drains;
mod forwards;
mod guard;
mod login;
mod rewinds;
mod routes;
mod screen;
mod socket;
mod surveys;
mod terminal;
mod upstream;

use std::io::{ErrorKind, IsTerminal as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context as _;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use streams::connections::Limiter;
use streams::http1::{self, ServeOptions};
use streams::local::Peer;
use streams::shares::Pool;
use tasks::Tasks;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

use assets::Assets;
use contexts::Contexts;
use forwards::Forwards;
use login::{Holder, Logins};
use routes::Server;

/// A fixed port, so that addresses of pages stay valid from one start to the next.
const PORT: u16 = 8090;
/// Connections that have shown a key or a valid token.
const CONNECTIONS_MAX: usize = 512;
/// Other connections. The oldest is evicted.
const UNAUTHENTICATED_MAX: usize = 256;
/// Rewinds that are planned or written at once. Each holds a namespace's objects twice.
const REWINDS_MAX: usize = 4;
/// Namespaces that are examined for overviews at once. Others wait.
const SURVEYS_MAX: usize = 4;
const UPLOAD_BYTES_MAX: usize = 96 << 20;

const EXAMPLES: &str = "\
Examples:
  orchestrator dashboard                       open it in this machine's browser
  ssh -tL 8090:localhost:8090 HOST orchestrator dashboard
                                               from another machine; open the address that it prints
  orchestrator dashboard --token-login --listen 0.0.0.0:8090
                                               for a team, behind a proxy or an Ingress with TLS";

/// The flags of `orchestrator dashboard`.
#[derive(Debug, clap::Args)]
#[group(id = "dashboard")]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Where to listen, by plain HTTP [default: 127.0.0.1:8090, or a free port if that is taken]
    #[arg(long, value_name = "ADDRESS:PORT")]
    listen: Option<SocketAddr>,
    /// Only print the address; start no browser
    #[arg(long)]
    no_open: bool,
    /// Use none of the kubeconfig's credentials: each user logs in with a token of the cluster
    #[arg(long, conflicts_with_all = ["token", "impersonate"])]
    token_login: bool,
    /// Serve the pages from this folder, to work on them without a build
    #[arg(long, value_name = "DIR", hide = true)]
    assets: Option<PathBuf>,
    #[command(flatten)]
    connection: user_client::Options,
}

impl Args {
    /// Serves until SIGINT or SIGTERM.
    pub fn run(self) -> anyhow::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let done = runtime.block_on(self.serve());
        // The read of standard input may still be waiting.
        runtime.shutdown_background();
        done
    }

    async fn serve(self) -> anyhow::Result<()> {
        let mut terminate = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        // Each watch of each user takes a descriptor. No browser inherits the higher limit.
        if self.token_login
            && let Ok((_, hard)) = getrlimit(Resource::RLIMIT_NOFILE)
        {
            let _ = setrlimit(Resource::RLIMIT_NOFILE, hard, hard);
        }
        let contexts = Contexts::connect(self.connection, self.token_login).await?;
        let listener = listen(self.listen).await?;
        let server = Arc::new(Server {
            contexts,
            forwards: Forwards::default(),
            rewinds: Pool::new(REWINDS_MAX, "rewinds that the dashboard runs at once"),
            surveys: Pool::new(SURVEYS_MAX, "namespaces that the dashboard examines at once"),
            logins: (!self.token_login).then(Logins::default),
            assets: self.assets.map_or(Assets::Embedded, Assets::Folder),
            connections: Pool::new(
                CONNECTIONS_MAX,
                "connections that the dashboard serves at once",
            ),
            uploads: Pool::with_uncounted(
                UPLOAD_BYTES_MAX,
                "bytes of uploads that the dashboard holds at once",
                routes::UNVERIFIED_BYTES_MAX,
            ),
            tasks: Tasks::new(),
        });
        tokio::select! {
            never = announce(&server, listener.local_addr()?, !self.no_open) => match never {},
            never = accept(&server, &listener) => match never {},
            never = server.contexts.first.keep_connected() => match never {},
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        server.tasks.stop();
        Ok(())
    }
}

async fn listen(address: Option<SocketAddr>) -> anyhow::Result<TcpListener> {
    let wanted = address.unwrap_or_else(|| (Ipv4Addr::LOCALHOST, PORT).into());
    let listener = match TcpListener::bind(wanted).await {
        Err(error) if address.is_none() && error.kind() == ErrorKind::AddrInUse => {
            TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await
        }
        listener => listener,
    };
    listener.with_context(|| format!("cannot listen on {wanted}; choose another with --listen"))
}

/// Prints the address and opens it. On a terminal, each Enter prints a new one.
async fn announce(server: &Server, address: SocketAddr, open: bool) -> ! {
    let print = |text: &str| _ = writeln!(std::io::stdout(), "{text}");
    let client = server.contexts.first.link().client;
    print(&format!("The dashboard of context {:?} ({}):", client.context(), client.server()));
    let Some(logins) = &server.logins else {
        print(&format!("  http://{address}/\nEach user logs in with a token. Ctrl-C stops it."));
        std::future::pending().await
    };
    let url = |holder| {
        format!("http://{address}/#code={}", logins.new_code(holder, jiff::Timestamp::now()))
    };
    let first = url(Holder::Anybody);
    let minutes = login::CODE_LIFE.as_mins();
    print(&format!("  {first}\nThis address logs in once, within {minutes} minutes."));
    if !address.ip().is_loopback() {
        print("Warning: the connection is not encrypted; `ssh -L` is the safe way from elsewhere.");
    }
    if open && let Err(reason) = browser::open(&url(Holder::OurUser)) {
        print(&format!("Open it in a browser ({reason})."));
    }
    // A job in the background would be stopped by a read of its terminal.
    let foreground = nix::unistd::tcgetpgrp(std::io::stdin());
    if std::io::stdin().is_terminal() && foreground == Ok(nix::unistd::getpgrp()) {
        print("Enter prints a new address, and Ctrl-C stops the dashboard.");
        let read_line = || std::io::stdin().read_line(&mut String::new());
        while let Ok(Ok(1..)) = tokio::task::spawn_blocking(read_line).await {
            print(&format!("  {}", url(Holder::Anybody)));
        }
    }
    std::future::pending().await
}

async fn accept(server: &Arc<Server>, listener: &TcpListener) -> ! {
    let limiter = Limiter::new(UNAUTHENTICATED_MAX, CONNECTIONS_MAX);
    loop {
        let (stream, client) = base::accept::next(listener).await;
        let _ = stream.set_nodelay(true);
        let Ok(peer) = stream.local_addr().map(|server| Peer { client, server }) else { continue };
        let slot = Arc::new(limiter.take());
        let shared = (Arc::clone(server), Arc::clone(&slot));
        let connection = http1::serve(stream, ServeOptions::default(), move |request| {
            let (server, slot) = shared.clone();
            server.answer(request, peer, slot)
        });
        server.tasks.spawn_transient(Box::pin(async move {
            tokio::select! {
                _ = connection => {}
                () = slot.evicted() => {}
            }
        }));
    }
}
