//! What a restore says about the alarms in its data.

use store_engine::command::{Alarm, AlarmKind};

/// The warning of a restore whose data have these alarms, if NOSPACE is among them.
pub(crate) fn kept_nospace<'a>(
    alarms: impl IntoIterator<Item = &'a Alarm>,
) -> Option<&'static str> {
    const WARNING: &str = "warning: the alarm NOSPACE is restored too. Puts are refused until \
                           there is room and the alarm is disarmed";
    alarms.into_iter().any(|alarm| alarm.kind == AlarmKind::NoSpace).then_some(WARNING)
}

#[cfg(test)]
mod tests {
    use store_engine::command::MemberId;

    use super::*;

    #[test]
    fn a_restore_warns_of_a_kept_nospace() {
        let alarm = |kind| Alarm { member: MemberId(7), kind };
        assert!(kept_nospace(&[alarm(AlarmKind::NoSpace)]).is_some());
        assert_eq!(kept_nospace(&[alarm(AlarmKind::Corrupt)]), None);
    }
}
