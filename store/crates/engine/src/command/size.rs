//! An upper bound of a command's encoded size, computed without encoding it. Log entries have a
//! size limit, so the batcher must never underestimate a command.

use super::{AuthOp, Command, Compare, CompareTarget, KeyRange, Op, Sender, Txn};

/// The most bytes that a command, an operation or a compare takes beside its keys, values and
/// texts: a range query has six integers of ten bytes each, two lengths, and some flags.
const FIXED: usize = 80;

impl Command {
    /// An upper bound of the command's encoded size, which is close for large commands.
    #[must_use]
    pub fn bytes_max(&self) -> usize {
        FIXED
            + match self {
                Self::Put(put) => put.key.len() + put.value.len(),
                Self::Delete(delete) => delete.range.bytes(),
                Self::Txn(txn) => txn.bytes_max(),
                Self::LeaseCheckpoint(leases) => leases.len() * 20,
                Self::MemberAttributes(member) => {
                    let urls = member.client_urls.iter().map(|url| 5 + url.len());
                    member.name.len() + urls.sum::<usize>()
                }
                Self::Auth(op) => op.text_bytes() + op.range_bytes(),
                Self::Sent { by: Sender::User(login), command } => {
                    login.user.len() + command.bytes_max()
                }
                Self::Sent { by: Sender::Store, command } => command.bytes_max(),
                Self::Compact(_)
                | Self::LeaseGrant { .. }
                | Self::LeaseRevoke(_)
                | Self::RaiseAlarm(_)
                | Self::ClearAlarm(_)
                | Self::Quota { .. } => 0,
            }
    }
}

impl Txn {
    fn bytes_max(&self) -> usize {
        let steps = self.success.iter().chain(&self.failure);
        self.compares.iter().map(Compare::bytes_max).chain(steps.map(Op::bytes_max)).sum()
    }
}

impl Compare {
    fn bytes_max(&self) -> usize {
        let value = match &self.target {
            CompareTarget::Value(value) => value.len(),
            _ => 0,
        };
        FIXED + self.range.bytes() + value
    }
}

impl Op {
    fn bytes_max(&self) -> usize {
        FIXED
            + match self {
                Self::Range(query) => query.range.bytes(),
                Self::Put(put) => put.key.len() + put.value.len(),
                Self::Delete(delete) => delete.range.bytes(),
                Self::Txn(txn) => txn.bytes_max(),
            }
    }
}

impl KeyRange {
    /// The total length of the range's bounds.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Key(key) | Self::From(key) => key.len(),
            Self::Span(start, end) => start.len() + end.len(),
        }
    }
}

impl AuthOp {
    /// The total length of the operation's names and password hash.
    fn text_bytes(&self) -> usize {
        match self {
            Self::Enable | Self::Disable => 0,
            Self::UserAdd { name, hash, .. } | Self::UserChangePassword { name, hash } => {
                name.len() + hash.0.len()
            }
            Self::UserDelete { name } | Self::RoleAdd { name } | Self::RoleDelete { name } => {
                name.len()
            }
            Self::UserGrantRole { user, role } | Self::UserRevokeRole { user, role } => {
                user.len() + role.len()
            }
            Self::RoleGrantPermission { role, .. } | Self::RoleRevokePermission { role, .. } => {
                role.len()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::*;

    /// Goal: nothing takes more room than is said, and what is long hardly less, wherever in a
    /// command the long part is.
    #[test]
    fn the_room_is_enough_and_close() {
        let long = Bytes::from(vec![b'k'; 100_000]);
        let ranges = [
            KeyRange::Key(long.clone()),
            KeyRange::From(long.clone()),
            KeyRange::Span(long.clone(), long.clone()),
        ];
        let mut commands = vec![Command::Put(Put {
            key: long.clone(),
            value: long.clone(),
            lease: LeaseId(i64::MIN),
            ..Put::default()
        })];
        for range in ranges {
            let mut query = RangeQuery::new(range.clone());
            let far = Revision(i64::MIN);
            (query.revision, query.limit) = (far, i64::MIN);
            (query.min_modified, query.max_modified) = (far, far);
            (query.min_create, query.max_create) = (far, far);
            let delete = DeleteRange { range: range.clone(), prev_kv: true };
            let target = CompareTarget::Value(long.clone());
            let compare = Compare { range: range.clone(), target, result: CompareResult::Less };
            let txn = Txn {
                compares: vec![compare],
                success: vec![Op::Range(query), Op::Delete(delete.clone())],
                failure: vec![Op::Txn(Txn::default())],
            };
            let permission = Permission { access: Access::Read, range };
            let role = "r".repeat(100_000);
            commands.push(Command::Delete(delete));
            commands.push(Command::Txn(txn));
            commands.push(Command::Auth(AuthOp::RoleGrantPermission { role, permission }));
        }
        commands.push(Command::LeaseCheckpoint(vec![(LeaseId(i64::MIN), i64::MIN); 5_000]));
        let login = Login { user: "u".repeat(100_000), revision: u64::MAX };
        commands.push(Command::Compact(Revision(1)).by(Sender::User(login)));
        for command in commands {
            let said = command.bytes_max();
            let taken = encode(&[command]).len();
            assert!((taken..taken + 500).contains(&said), "{said} said, {taken} taken");
        }
    }
}
