//! What a release speaks, and what a cluster of several releases does.
//!
//! | peer protocol | adds |
//! |---|---|
//! | 1 | Raft, forwarding, snapshots, membership |
//! | 2 | `Status`, `HashKv`, `ShareToken` |
//! | 3 | links, between any two members that have them |
//! | 4 | any unary call on a link; a quota that the members check themselves |
//!
//! Members work together if their ranges of protocols overlap. A release that adds a kind of log entry
//! or changes snapshots raises `newest`, and uses what is new only once the cluster's protocol is that.

/// The versions of one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Versions {
    /// The oldest peer protocol that it speaks.
    pub oldest: u64,
    /// The newest.
    pub newest: u64,
    /// The level of etcd's API, major and minor.
    pub api: (u32, u32),
}

impl Versions {
    /// Of this release.
    pub const CURRENT: Self = Self { oldest: 1, newest: 4, api: (3, 7) };

    /// Of a member that cannot be asked for them.
    #[doc(hidden)]
    pub const FIRST: Self = Self { oldest: 1, newest: 1, api: (3, 7) };

    /// What this member has in common with all others. One that has not answered yet may speak the
    /// oldest protocol.
    #[doc(hidden)]
    pub fn negotiate(self, others: impl Iterator<Item = Option<Self>>) -> Self {
        let unknown = Self { newest: self.oldest, ..self };
        others.map(|other| other.unwrap_or(unknown)).fold(self, |all, other| Self {
            oldest: all.oldest.max(other.oldest),
            newest: all.newest.min(other.newest),
            api: all.api.min(other.api),
        })
    }

    /// The level of the API, as etcd writes a cluster's version.
    #[doc(hidden)]
    pub fn api_text(self) -> String {
        format!("{}.{}.0", self.api.0, self.api.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_speaks_what_all_members_do() {
        let (now, next) = (Versions::CURRENT, Versions { oldest: 2, newest: 5, api: (3, 10) });
        let with = |other| next.negotiate([Some(next), other].into_iter());
        assert_eq!(with(Some(now)), Versions { oldest: 2, ..now });
        assert_eq!(with(None).newest, 2);
        assert_eq!(with(Some(next)), next);
    }
}
