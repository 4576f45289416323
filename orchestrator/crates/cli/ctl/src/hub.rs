//! What each command needs that the hub of a federation lacks.
//!
//! The need is written into the command's [`Options`], and `Client::connect` refuses a hub. The
//! matches here name every command, so a new one has to decide.

use api::Object;
use user_client::{Need, Options, Resource};

use crate::Command;
use crate::operations::Operation;
use crate::print::text;

/// The condition by which a hub says why a workload does not run in its members.
const FAILURE: &str = "PropagationFailure";

pub(crate) fn declare_need(command: &mut Command) {
    if let Some((options, need)) = need_of(command) {
        options.need = Some(need);
    }
}

/// What a hub lacks if its list of this resource is empty.
pub(crate) fn need_of_list(resource: &Resource) -> Option<Need> {
    match resource.qualified_kind().as_str() {
        "pod" => Some(Need::Containers),
        "node" => Some(Need::Nodes),
        _ => None,
    }
}

/// Why a hub's template does not run where it should.
pub(crate) fn failure(template: &Object) -> Option<String> {
    let condition = template.condition(FAILURE)?;
    let reason = text(&condition["reason"]);
    let message = text(&condition["message"]);
    Some(format!("{}: {reason}: {message}", crate::print::name(template.as_value())))
}

fn need_of(command: &mut Command) -> Option<(&mut Options, Need)> {
    match command {
        Command::Exec(args) => Some((&mut args.options, Need::Containers)),
        Command::Logs(args) => Some((&mut args.options, Need::Containers)),
        Command::Why(args) => Some((&mut args.connection, Need::Causes)),
        Command::Rewind(args) => args.wait.then_some((&mut args.connection, Need::Causes)),
        Command::Operation(operation) => need_of_operation(operation),
        Command::Get(_)
        | Command::Describe(_)
        | Command::History(_)
        | Command::Apply(_)
        | Command::Diff(_)
        | Command::Delete(_)
        | Command::Compile(_) => None,
    }
}

fn need_of_operation(operation: &mut Operation) -> Option<(&mut Options, Need)> {
    match operation {
        Operation::Cp(args) => Some((&mut args.options, Need::Containers)),
        Operation::PortForward(args) => Some((&mut args.options, Need::Containers)),
        Operation::Debug(args) => Some((&mut args.options, Need::Containers)),
        Operation::Top(args) => Some((&mut args.options, Need::Containers)),
        // A pod that nobody attaches to is a template like any other.
        Operation::Run(args) => {
            args.attaches().then_some((&mut args.write.options, Need::Containers))
        }
        Operation::Rollout(args) => {
            args.reads_revisions().then_some((&mut args.options, Need::Revisions))
        }
        Operation::Drain(args) => Some((&mut args.nodes.options, Need::Nodes)),
        Operation::Cordon(nodes) | Operation::Uncordon(nodes) => {
            Some((&mut nodes.options, Need::Nodes))
        }
        Operation::Taint(args) => Some((&mut args.write.options, Need::Nodes)),
        Operation::Volume(args) => Some((&mut args.options, Need::Nodes)),
        Operation::Create(_)
        | Operation::Replace(_)
        | Operation::Expose(_)
        | Operation::Autoscale(_)
        | Operation::Edit(_)
        | Operation::Patch(_)
        | Operation::Label(_)
        | Operation::Annotate(_)
        | Operation::Set(_)
        | Operation::Scale(_)
        | Operation::Wait(_)
        | Operation::Auth(_)
        | Operation::ApiResources(_)
        | Operation::ClusterInfo(_)
        | Operation::Config(_) => None,
    }
}
