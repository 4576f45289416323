//! Logs the changes that operators audit later: alarms, users and roles.
//!
//! The messages are etcd's where it has them. Names of users and roles are logged, keys never, not
//! even those of permissions. After a crash the end of the log is applied, and logged, again.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use store_engine::command::{Access, Alarm, AlarmKind, AuthOp, Command, Outcome, Refusal};
use store_engine::engine::Reader;

/// Logs applied changes.
pub(crate) struct Changes {
    reader: Reader,
    /// The active alarms that have been logged.
    active: Mutex<BTreeSet<Alarm>>,
}

impl Changes {
    /// Logs the alarms that are already active.
    pub(crate) fn new(reader: Reader) -> Self {
        let active: BTreeSet<Alarm> = reader.view().alarms().iter().copied().collect();
        for alarm in &active {
            warn(alarm, "alarm still stands");
        }
        Self { reader, active: Mutex::new(active) }
    }

    /// Logs the notable commands of an entry.
    pub(crate) fn applied(&self, commands: &[Command], outcomes: &[Outcome]) {
        let mut alarms = false;
        for (command, outcome) in commands.iter().zip(outcomes) {
            match (command.parts().1, &outcome.result) {
                (Command::Auth(op), Ok(_)) => log_auth_change(op),
                // The refusal may be the one that raised the alarm.
                (Command::RaiseAlarm(_) | Command::ClearAlarm(_), Ok(_))
                | (_, Err(Refusal::NoSpace)) => alarms = true,
                _ => {}
            }
        }
        if alarms {
            self.alarms();
        }
    }

    /// Logs the alarms that were raised or cleared since the last call.
    pub(crate) fn alarms(&self) {
        let mut active = self.active.lock();
        follow(&mut active, self.reader.view().alarms());
    }
}

/// Logs the difference between `active` and `now`, and updates `active`.
fn follow(active: &mut BTreeSet<Alarm>, now: &[Alarm]) {
    let now: BTreeSet<Alarm> = now.iter().copied().collect();
    for alarm in now.difference(active) {
        warn(alarm, "alarm raised");
    }
    for alarm in active.difference(&now) {
        warn(alarm, "alarm disarmed");
    }
    *active = now;
}

fn warn(alarm: &Alarm, what: &str) {
    let name = match alarm.kind {
        AlarmKind::NoSpace => "NOSPACE",
        AlarmKind::Corrupt => "CORRUPT",
    };
    let member = format!("{:x}", alarm.member.0);
    tracing::warn!(alarm = name, member, "{what}");
}

fn log_auth_change(op: &AuthOp) {
    match op {
        AuthOp::Enable => tracing::info!("enabled authentication"),
        AuthOp::Disable => tracing::info!("disabled authentication"),
        AuthOp::UserAdd { name, .. } => {
            tracing::info!("user-name" = name, "added a user");
        }
        AuthOp::UserDelete { name } => {
            tracing::info!("user-name" = name, "deleted a user");
        }
        AuthOp::UserChangePassword { name, .. } => {
            tracing::info!("user-name" = name, "changed a password of a user");
        }
        AuthOp::UserGrantRole { user, role } => {
            tracing::info!("user-name" = user, "added-role-name" = role, "granted a role to a user")
        }
        AuthOp::UserRevokeRole { user, role } => tracing::info!(
            "user-name" = user,
            "revoked-role-name" = role,
            "revoked a role from a user"
        ),
        AuthOp::RoleAdd { name } => {
            tracing::info!("role-name" = name, "created a role");
        }
        AuthOp::RoleDelete { name } => {
            tracing::info!("role-name" = name, "deleted a role");
        }
        AuthOp::RoleGrantPermission { role, permission } => {
            let access = match permission.access {
                Access::Read => "READ",
                Access::Write => "WRITE",
                Access::ReadWrite => "READWRITE",
            };
            tracing::info!("role-name" = role, "permission-name" = access, "granted a permission");
        }
        AuthOp::RoleRevokePermission { role, .. } => {
            tracing::info!("role-name" = role, "revoked a permission on range");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::sync::Arc;

    use super::*;
    use store_engine::command::{KeyRange, MemberId, PasswordHash, Permission};

    #[derive(Clone, Default)]
    struct Lines(Arc<Mutex<Vec<u8>>>);

    impl Write for Lines {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().write(bytes)
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    fn said(act: impl FnOnce()) -> String {
        let lines = Lines::default();
        let writer = lines.clone();
        let subscriber =
            tracing_subscriber::fmt().with_ansi(false).with_writer(move || writer.clone()).finish();
        tracing::subscriber::with_default(subscriber, act);
        let bytes = lines.0.lock().clone();
        String::from_utf8(bytes).expect("lines are text")
    }

    #[test]
    fn an_alarm_is_told_once_when_it_comes_and_once_when_it_goes() {
        let full = Alarm { member: MemberId(0xab), kind: AlarmKind::NoSpace };
        let corrupt = Alarm { member: MemberId(7), kind: AlarmKind::Corrupt };
        let mut active = BTreeSet::new();
        let first = said(|| follow(&mut active, &[full]));
        assert!(first.contains("alarm raised alarm=\"NOSPACE\" member=\"ab\""), "{first}");
        let second = said(|| follow(&mut active, &[full, corrupt]));
        assert_eq!(second.lines().count(), 1, "{second}");
        assert!(second.contains("alarm raised alarm=\"CORRUPT\" member=\"7\""), "{second}");
        assert_eq!(said(|| follow(&mut active, &[full, corrupt])), "");
        let last = said(|| follow(&mut active, &[corrupt]));
        assert_eq!(last.lines().count(), 1, "{last}");
        assert!(last.contains("alarm disarmed alarm=\"NOSPACE\" member=\"ab\""), "{last}");
    }

    #[test]
    fn users_and_roles_are_told_by_name_and_without_secrets() {
        let range = KeyRange::Key("hidden".into());
        let permission = Permission { access: Access::ReadWrite, range };
        let line = said(|| {
            log_auth_change(&AuthOp::RoleGrantPermission { role: "ops".into(), permission })
        });
        assert!(line.contains("role-name=\"ops\" permission-name=\"READWRITE\""), "{line}");
        assert!(!line.contains("hidden"), "{line}");
        let hash = PasswordHash("hidden".into());
        let line =
            said(|| log_auth_change(&AuthOp::UserChangePassword { name: "ada".into(), hash }));
        assert!(line.contains("changed a password of a user user-name=\"ada\""), "{line}");
        assert!(!line.contains("hidden"), "{line}");
    }
}
