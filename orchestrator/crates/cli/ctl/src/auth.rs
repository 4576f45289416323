//! `auth can-i`: asks the API server's authorizer.

use std::process::ExitCode;

use anyhow::{Result, bail, ensure};
use http::Method;
use serde_json::{Value, json};
use user_client::{Client, Discovery, Options};

use crate::apply::write::warn;
use crate::change::print_result;
use crate::describe;
use crate::flags::{GoFlag as _, inherited};
use crate::print::{TabWriter, items, text};

const RESOURCE_VERBS: &str = "get list watch create update patch delete deletecollection use bind \
    impersonate approve sign escalate attest *";
const URL_VERBS: &str = "get put post head options delete patch *";

const EXAMPLES: &str = "\
Examples:
  orchestrator auth can-i create deployments -n shop
  orchestrator auth can-i get pods --subresource log --as system:serviceaccount:shop:robot
  orchestrator auth can-i --list --as jane";

/// Ask what you, or another user, may do
#[derive(Debug, clap::Args)]
#[command(mut_args(inherited))]
pub struct Args {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    options: Options,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Say whether an action is allowed; exits with 1 if it is not
    #[command(after_help = EXAMPLES)]
    CanI(Question),
}

#[derive(Debug, clap::Args)]
struct Question {
    /// A verb, and TYPE, TYPE/NAME or a path such as /metrics
    #[arg(value_name = "VERB WHAT")]
    words: Vec<String>,
    /// Ask about this subresource, e.g. log or scale
    #[arg(long, value_name = "NAME")]
    subresource: Option<String>,
    /// Ask about all namespaces at once
    #[arg(short = 'A', long, switch())]
    all_namespaces: bool,
    /// Answer only by the exit code
    #[arg(short, long, switch())]
    quiet: bool,
    /// Print all that is allowed in the namespace
    #[arg(long, switch())]
    list: bool,
    /// With --list, print no line of headers
    #[arg(long, switch())]
    no_headers: bool,
}

impl Args {
    pub(crate) async fn run(self) -> Result<ExitCode> {
        let Command::CanI(question) = self.command;
        let client = Client::connect(&self.options).await?;
        if question.list {
            return question.list(&client).await.map(|()| ExitCode::SUCCESS);
        }
        ensure!(!question.no_headers, "--no-headers cannot be set without --list specified");
        let spec = question.attributes(&client).await?;
        let status = review(&client, "SelfSubjectAccessReview", spec).await?;
        let is_allowed = status["allowed"] == true;
        let mut answer = vec![if is_allowed { "yes" } else { "no" }];
        if !is_allowed {
            answer.extend([text(&status["reason"]), text(&status["evaluationError"])]);
            answer.retain(|part| !part.is_empty());
        }
        if !question.quiet {
            print_result(&(answer.join(" - ") + "\n"))?;
        }
        Ok(if is_allowed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }
}

impl Question {
    /// The spec of the review. Warns of likely typos, which would only be answered with `no`.
    async fn attributes(&self, client: &Client) -> Result<Value> {
        let [verb, what] = &self.words[..] else {
            bail!("you must specify two arguments: verb resource or verb resource/resourceName.");
        };
        let check_verb = |known: &str| {
            if !known.split(' ').any(|known| known == verb) {
                warn(&format!("verb '{verb}' is not a known verb\n"));
            }
        };
        if what.starts_with('/') {
            ensure!(
                self.subresource.is_none(),
                "--subresource can not be used with NonResourceURL"
            );
            check_verb(URL_VERBS);
            return Ok(json!({"nonResourceAttributes": {"verb": verb, "path": what}}));
        }
        let (word, name) = what.split_once('/').unwrap_or((what, ""));
        let discovery = Discovery::fetch(client).await?;
        let in_group = |group: &str| match group {
            "" => String::new(),
            group => format!(" in group '{group}'"),
        };
        let (plural, group) = match discovery.find(word) {
            Ok(found) => (found.plural.as_str(), found.group.as_str()),
            // Roles name these, though they are no resources.
            Err(_) if ["*", "users", "groups"].contains(&word) => (word, ""),
            Err(_) => {
                let (plural, group) = word.split_once('.').unwrap_or((word, ""));
                let place = in_group(group);
                warn(&format!("the server doesn't have a resource type '{plural}'{place}\n"));
                (plural, group)
            }
        };
        if !self.all_namespaces && discovery.find(word).is_ok_and(|found| !found.namespaced) {
            warn(&format!("resource '{plural}' is not namespace scoped{}\n", in_group(group)));
        }
        check_verb(RESOURCE_VERBS);
        Ok(json!({"resourceAttributes": {
            "namespace": if self.all_namespaces { "" } else { client.namespace() },
            "verb": verb,
            "group": group,
            "resource": plural,
            "subresource": self.subresource.as_deref().unwrap_or_default(),
            "name": name,
        }}))
    }

    async fn list(&self, client: &Client) -> Result<()> {
        ensure!(self.words.is_empty(), "list option must be specified with no arguments");
        ensure!(
            !self.quiet && !self.all_namespaces && self.subresource.is_none(),
            "list option can't be specified with neither quiet, all-namespaces nor subresource \
             options"
        );
        let spec = json!({"namespace": client.namespace()});
        let status = review(client, "SelfSubjectRulesReview", spec).await?;
        if status["incomplete"] == true {
            warn(&format!("the list may be incomplete: {}", text(&status["evaluationError"])));
        }
        let mut table = TabWriter::table();
        if !self.no_headers {
            table.write("Resources\tNon-Resource URLs\tResource Names\tVerbs\n");
        }
        let rules = [items(&status["resourceRules"]), items(&status["nonResourceRules"])].concat();
        for line in describe::rule_lines(&rules) {
            table.write(&(line + "\n"));
        }
        print_result(&table.flush())
    }
}

/// The status of a review.
async fn review(client: &Client, kind: &str, spec: Value) -> Result<Value> {
    let path = format!("/apis/authorization.k8s.io/v1/{}s", kind.to_lowercase());
    let review = json!({"apiVersion": "authorization.k8s.io/v1", "kind": kind, "spec": spec});
    Ok(client.json(Method::POST, &path, Some(&review)).await?["status"].clone())
}
