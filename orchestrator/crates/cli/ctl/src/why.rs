//! `why`: why an object, a namespace or a URL does not work, and what would change that. The text
//! comes from [`user_client::why`].

use std::process::ExitCode;

use anyhow::{Context as _, Result, bail, ensure};
use api::{LabelSelector, Object};
use user_client::rewind::Scope;
use user_client::why::{Inquiry, Level, ask, has_explanation};
use user_client::{Client, Discovery, JSON, Options};

use crate::flags::GoFlag as _;
use crate::print;
use crate::select::{self, Target};

const EXAMPLES: &str = "\
Examples:
  orchestrator why                             # all of the current namespace
  orchestrator why -A
  orchestrator why --release shop -n shop
  orchestrator why deploy/web
  orchestrator why web-0 -n shop
  orchestrator why https://shop.example/cart
  orchestrator why db.shop.svc:5432

A request is followed from its host name through listener, certificate, rule, Service, endpoints,
NetworkPolicy and socket to the process, and on to the Services that the process calls. Remedies
follow `->`, the least destructive first, and guesses `?`. No request is sent, and nothing is changed.

You need the right to get the object. Events, logs and other objects add detail if you may read them.";

/// The exit codes of `--exit-code`. Lower ones mean that `why` itself has failed.
const FAULT: u8 = 3;
const DOUBT: u8 = 4;

/// Say why an object, a namespace or a URL does not work, and what would change that
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// TYPE/NAME, TYPE NAME, the name of a pod, a URL, or HOST:PORT [default: the namespace]
    #[arg(value_name = "OBJECT", num_args = 1..=2, conflicts_with_all = ["all_namespaces", "selector", "release"])]
    words: Vec<String>,
    /// All namespaces, and the nodes
    #[arg(short = 'A', long, switch())]
    all_namespaces: bool,
    /// Only the objects with these labels, or whose pods have them, e.g. app=web
    #[arg(short = 'l', long, value_name = "LABELS", conflicts_with = "release")]
    selector: Option<String>,
    /// Only the objects of this Helm release
    #[arg(long, value_name = "NAME")]
    release: Option<String>,
    /// Print the answer as data
    #[arg(short, long, value_name = "FORMAT")]
    output: Option<Format>,
    /// Exit with 3 if there is a fault, and with 4 if there may be one
    #[arg(long)]
    exit_code: bool,
    #[command(flatten)]
    pub(crate) connection: Options,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum Format {
    Json,
}

enum Question<'a> {
    Group(Scope),
    Url(&'a str),
    /// With its type and name.
    Object(&'a str, &'a str),
}

impl Args {
    pub(crate) async fn run(self) -> Result<ExitCode> {
        let question = match &self.words[..] {
            [] => Question::Group(self.scope()?),
            [url] if is_url(url) => Question::Url(url),
            [both] if both.contains('/') => {
                let (word, name) = select::split(both)?;
                Question::Object(word, name)
            }
            [name] => Question::Object("pod", name),
            [word, name] if !word.contains('/') => Question::Object(word, name),
            _ => bail!("name one object, as in `orchestrator why deploy/web`"),
        };

        let client = Client::connect(&self.connection).await?;
        let inquiry = match question {
            Question::Group(scope) if self.all_namespaces => Inquiry::Group(None, scope),
            Question::Group(scope) => Inquiry::Group(Some(client.namespace().to_owned()), scope),
            Question::Url(url) => Inquiry::Url(url.to_owned()),
            Question::Object(word, name) => read_named(&client, word, name).await?,
        };
        let answer = ask(&client, inquiry, warnings).await?;
        match self.output {
            Some(Format::Json) => print::data(&print::json(&answer.data))?,
            None => print::show(&answer.text)?,
        }

        Ok(match answer.level {
            Level::Fault if self.exit_code => ExitCode::from(FAULT),
            Level::Doubt if self.exit_code => ExitCode::from(DOUBT),
            _ => ExitCode::SUCCESS,
        })
    }

    fn scope(&self) -> Result<Scope> {
        Ok(match (&self.selector, &self.release) {
            (Some(text), _) => Scope::Selector(LabelSelector::parse(text)?),
            (None, Some(name)) => Scope::Release(name.clone()),
            (None, None) => Scope::Namespace,
        })
    }
}

/// What the API server answers to whoever creates this object.
fn warnings(object: &Object) -> Vec<String> {
    let mut kinds = api::kinds::built_in();
    let kind =
        kinds.find(|it| it.kind == object.kind() && it.api_version() == object.api_version());
    let Some(kind) = kind else { return Vec::new() };

    let mut warnings = kind.create_strategy().warnings_on_create(object);
    warnings.extend(kind.validation().spec_warnings(object));
    warnings
}

/// No type or pod has a colon in its name.
fn is_url(word: &str) -> bool {
    let first = word.split('/').next().unwrap_or(word);
    first.contains(':') || first.split('.').skip(2).any(|label| label == "svc")
}

async fn read_named(client: &Client, word: &str, name: &str) -> Result<Inquiry> {
    let discovery = Discovery::fetch(client).await?;
    let resource = discovery.find(word).inspect_err(|_| {
        if word.contains('.') {
            suggest_url(&format!("{word}/{name}"));
        }
    })?;
    ensure!(
        has_explanation(resource),
        "`why` explains URLs and objects that have a status, and {word:?} has none: try `{}`",
        advice::command!("describe {} {}", word, name)
    );
    let target = Target::named(resource, client.namespace(), name)?;
    if resource.kind == "Namespace" {
        return Ok(Inquiry::Group(Some(name.to_owned()), Scope::Namespace));
    }

    let object = client.get(&target.path(), JSON).await.inspect_err(|error| {
        if error.code() == Some(404) && word == "pod" && name.contains('.') {
            suggest_url(name);
        }
    })?;
    let object = Object::from_value(object).context("the server sent no object")?;
    Ok(Inquiry::Object(object))
}

fn suggest_url(address: &str) {
    print::note(&format!("For a host name, run: {}", advice::command!("why http://{}", address)));
}
