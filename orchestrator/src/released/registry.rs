//! `orchestrator::registry` as it was released.

pub use ::registry::{
    Actor, Attempt, Catalog, ClaimError, Config, ContinueToken, DeleteOptions, Deleted, Encoded,
    Event, FORMATS, Item, List, ListEnd, ListOptions, Listing, Match, Preconditions, Propagation,
    Registry, Subresource as Part, Validator, Warnings, Watch, WatchOptions, WriteOptions, claim,
    fill_type, parse_revision,
};

pub mod annotations {
    pub use ::registry::annotations::{Annotations, annotate};
}

pub mod codec {
    pub use ::registry::codec::{
        decode, decode_bytes, decode_or_skip, decode_or_skip as sight, encode, present,
        store_error, text,
    };
}

pub mod compact {
    use std::time::Duration;

    pub use ::registry::compact::run;

    /// How often history is compacted unless told otherwise.
    pub const INTERVAL_DEFAULT: Duration = Duration::from_secs(300);
}

pub mod custom {
    pub use ::registry::custom::Definitions;
}

pub mod dial {
    pub use ::registry::dial::{Dialer, Endpoint, Io, Stream, Tls, Tunnels};
}

pub mod endpoints {
    pub use ::registry::endpoints::{Destination, service_host};
}

pub mod history {
    pub use ::registry::history::{Changes, ChangesOptions, History, Sender};
}

pub mod key {
    pub use ::registry::key::{
        ACTIVE_ENCRYPTION_KEY, API_SERVERS, COMPACT, FORMAT, LAST_POD_RANGE, MACHINES,
        MASTER_LEASES, MASTER_VERSIONS, NAMESPACES, REGISTRY, SETTINGS, STAMP, api_server, claim,
        custom_prefix, election, master_binding, master_version, node_binding, node_ports, object,
        parse, parse_binding, parse_pod_by_node, pod_by_node, pods_by_node, pods_by_node_all,
        prefix, quota_usage, service_ips,
    };

    /// Key of the name that a pod range was last given to.
    pub fn pod_range(range: ::api::Cidr) -> String {
        ::registry::key::pod_range_owner(range.into())
    }
}

pub mod protobuf {
    pub use ::registry::protobuf::{Malformed, decode};

    pub mod encode {
        pub use ::registry::protobuf::encode::{
            bare, enveloped, knows, list_head, list_item, list_item_bytes, object,
            partial_list_head, watch_event,
        };
    }

    pub mod unset {
        pub use ::registry::protobuf::unset::fill;
    }
}

pub mod token {
    pub use ::registry::token::{
        BoundObject, DEFAULT_SECONDS, ISSUER, Rejection, Request, common_audiences, legacy,
    };

    /// Whether a token's issuer is that of service accounts.
    pub fn is_of_account(token: &::pki::jwt::Jwt<'_>) -> bool {
        [ISSUER, ::registry::token::LEGACY_ISSUER].contains(&token.issuer())
    }
}
