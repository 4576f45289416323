//! Old names that were released, kept so that outside programs still compile.

#![expect(deprecated, reason = "this file defines the deprecated items")]

use std::net::IpAddr;

use jiff::Timestamp;
use serde_json::{Map, Value};

use crate::claim::{AllocationRequest, Claim};
use crate::indexes::Indexes;
use crate::kinds::custom::Custom;
use crate::kinds::strategy::{
    Allocation, CreateStrategy, DeleteStrategy, KindStrategy, Scheme, TableConvertor,
    UpdateStrategy, Validation, impl_defaults,
};
use crate::kinds::{self, ClassChoice, Kind, Resource};
use crate::lifecycle::{self, DeleteOptions, Deletion, Subresource};
use crate::object::Object;
use crate::resources::{ContainerStatusResources, PodResources, ResourceList, Resources};
use crate::schema::{self, FieldValidation};
use crate::selector::Requirement;
use crate::status::{Cause, Status};
use crate::table::{Layout, PLAIN};
use crate::validate::Limits;
use crate::validate::error::Causes;

#[deprecated(note = "renamed to `before_create`")]
pub fn begin(kind: &Kind, object: &mut Object, uid: &str, now: Timestamp) -> Result<(), Status> {
    lifecycle::before_create(kind, object, uid, now)
}

#[deprecated(note = "renamed to `before_delete`")]
pub fn decide(
    kind: &Kind,
    current: &Object,
    options: &DeleteOptions,
    now: Timestamp,
) -> Result<Deletion, Status> {
    lifecycle::before_delete(kind, current, options, now)
}

#[deprecated(note = "renamed to `dedup_owner_references`")]
pub fn drop_repeated_owners(object: &mut Object) -> Option<String> {
    lifecycle::dedup_owner_references(object)
}

#[deprecated(note = "renamed to `should_delete_during_update`")]
pub fn ends_with_update(kind: &Kind, object: &Object) -> bool {
    lifecycle::should_delete_during_update(kind, object)
}

#[deprecated(note = "renamed to `decoding_error`")]
pub fn refusal(version: &str, kind: &str, why: &str) -> Status {
    schema::decoding_error(version, kind, why)
}

#[deprecated(note = "renamed to `semantic_eq`")]
pub fn same(definition_name: &str, one: Option<&Value>, other: Option<&Value>) -> bool {
    schema::semantic_eq(definition_name, one, other)
}

#[deprecated(note = "renamed to `semantic_eq_field`")]
pub fn same_field(
    definition_name: &str,
    field: &str,
    one: &Map<String, Value>,
    other: &Map<String, Value>,
) -> bool {
    schema::semantic_eq_field(definition_name, field, one, other)
}

#[deprecated(note = "renamed to `version_priority`")]
pub fn maturity(version: &str) -> Option<(u8, u32, u32)> {
    kinds::version_priority(version)
}

#[deprecated(note = "renamed to `validate_endpoint_ip`")]
pub fn unfit(address: IpAddr) -> Option<String> {
    kinds::endpoints::validate_endpoint_ip(address)
}

#[deprecated(note = "renamed to `matches_resource`")]
pub fn is_about(name: &str, kind: &Kind) -> bool {
    kinds::usage::matches_resource(name, kind)
}

#[deprecated(note = "renamed to `missing_constraints`")]
pub fn unstated(pod: &Object, hard: &ResourceList) -> Vec<String> {
    kinds::usage::missing_constraints(pod, hard)
}

#[deprecated(note = "renamed to `status_time`")]
pub fn second(request: &Object, field: &str) -> Option<i64> {
    kinds::certificates::pod_request::status_time(request, field)
}

#[deprecated(note = "renamed to `ResourceList`")]
pub type Amounts = ResourceList;

#[deprecated(note = "renamed to `ContainerStatusResources`")]
pub type Granted = ContainerStatusResources;

#[deprecated(note = "renamed to `AllocationRequest`")]
pub type Choice = AllocationRequest;

impl Resource {
    #[deprecated(note = "renamed to `cluster_scoped`")]
    pub fn cluster_wide(self) -> Self {
        self.cluster_scoped()
    }

    #[deprecated(note = "renamed to `without_delete_collection`")]
    pub fn deleted_one_by_one(self) -> Self {
        self.without_delete_collection()
    }

    #[deprecated(note = "renamed to `with_core_subresource`")]
    pub fn part(
        self,
        name: &'static str,
        kind: &'static str,
        verbs: &'static [&'static str],
    ) -> Self {
        self.with_core_subresource(name, kind, verbs)
    }

    #[deprecated(note = "renamed to `with_subresource`")]
    pub fn with_part(self, name: &'static str) -> Self {
        self.with_subresource(name)
    }

    #[deprecated(note = "renamed to `with_create_subresource`")]
    pub fn action(self, name: &'static str, group: &'static str, kind: &'static str) -> Self {
        self.with_create_subresource(name, group, kind)
    }
}

impl Status {
    #[deprecated(note = "renamed to `missing_name`")]
    pub fn nameless(name: &str) -> Self {
        Self::missing_name(name)
    }
}

impl FieldValidation {
    #[deprecated(note = "renamed to `enforce`")]
    pub fn judge(self, errors: Vec<String>) -> Result<Vec<String>, String> {
        self.enforce(errors)
    }
}

impl PodResources {
    #[deprecated(note = "renamed to `effective`")]
    pub fn held(self, granted: &[ContainerStatusResources]) -> Resources {
        self.effective(granted)
    }

    #[deprecated(note = "renamed to `effective_of`")]
    pub fn held_by(pod: &Object) -> Resources {
        Self::effective_of(pod)
    }
}

impl Requirement {
    #[deprecated(note = "renamed to `matches`")]
    pub fn holds(&self, value: Option<&str>) -> bool {
        self.matches(value)
    }
}

impl Indexes {
    #[deprecated(note = "renamed to `union`")]
    pub fn or(&self, other: &Self) -> Self {
        self.union(other)
    }

    #[deprecated(note = "renamed to `intersection`")]
    pub fn and(&self, other: &Self) -> Self {
        self.intersection(other)
    }
}

/// Lends the default methods of the concerns to [`Strategy`], so that both have the same defaults.
struct Defaults(Layout);

impl_defaults!(
    Defaults: Scheme, CreateStrategy, UpdateStrategy, DeleteStrategy, Validation, Allocation
);

impl TableConvertor for Defaults {
    fn layout(&self) -> Layout {
        self.0
    }
}

/// Expands to the first of its arguments.
macro_rules! first {
    ($first:expr $(, $rest:expr)*) => {
        $first
    };
}

/// Generates [`Strategy`] and the adapters in both directions. A row of the table is
/// `old => new(arguments) -> result;`, with `= expression` if the default calls another method.
macro_rules! flat_strategy {
    ($($concern:ident {$(
        $old:ident => $new:ident $(<$life:lifetime>)? (&$this:ident $(, $arg:ident: $type:ty)*)
            $(-> $result:ty)? $(= $default:expr)?;
    )*})*) => {
        /// All concerns of a kind in one trait. A type that implements it is a [`KindStrategy`].
        #[deprecated(note = "divided into the traits of `kinds::strategy`")]
        pub trait Strategy: Send + Sync + 'static {
            /// See [`KindStrategy::resource`].
            fn resource(&self) -> Resource;

            $($(
                #[doc = concat!("See [`", stringify!($concern), "::", stringify!($new), "`].")]
                fn $old $(<$life>)? (&$this $(, $arg: $type)*) $(-> $result)? {
                    first!($($default,)? $concern::$new(&const { Defaults(PLAIN) } $(, $arg)*))
                }
            )*)*
        }

        // Old to new, for `Kind::new`.
        impl<T: Strategy> KindStrategy for T {
            fn resource(&self) -> Resource {
                Strategy::resource(self)
            }
        }

        $(impl<T: Strategy> $concern for T {$(
            fn $new $(<$life>)? (&$this $(, $arg: $type)*) $(-> $result)? {
                Strategy::$old($this $(, $arg)*)
            }
        )*})*

        // New to old, for `Kind::strategy`. Each call goes to the value in the box: the box itself
        // has the concerns only through the blanket implementations above, which would recurse.
        impl Strategy for Box<dyn KindStrategy> {
            fn resource(&self) -> Resource {
                KindStrategy::resource(&**self)
            }

            $($(fn $old $(<$life>)? (&$this $(, $arg: $type)*) $(-> $result)? {
                $concern::$new(&**$this $(, $arg)*)
            })*)*
        }
    };
}

flat_strategy! {
    Scheme {
        default => set_defaults(&self, object: &mut Object);
        default_times => set_time_defaults(&self, object: &mut Object, now: Timestamp);
        stored => storage_kind(&self) -> Option<&Kind>;
        present => convert_from_storage(&self, object: Object) -> Object;
        to_stored => convert_to_storage(&self, object: Object) -> Object;
        unknown_fields =>
            prune_unknown_fields(&self, object: &mut Value) -> Option<Result<Vec<String>, String>>;
        custom => custom_resource(&self) -> Option<&Custom>;
        openapi => openapi_schema(&self) -> Option<Value>;
        selectable => field_selectors(&self) -> &'static [(&'static str, &'static str)];
        node => node_name<'a>(&self, object: &'a Object) -> Option<&'a str>;
        ended => terminal_phase<'a>(&self, object: &'a Object) -> Option<&'a str>;
    }
    CreateStrategy {
        first_status => initial_status(&self, object: &Object) -> Option<Value>;
        class => default_class(&self, object: &Object) -> Option<ClassChoice>;
        prepare_create => prepare_for_create(&self, object: &mut Object);
        warnings => warnings_on_create(&self, object: &Object) -> Vec<String>;
    }
    UpdateStrategy {
        creates_on_update => allow_create_on_update(&self) -> bool;
        updates_unconditionally => allow_unconditional_update(&self) -> bool;
        prepare_update => prepare_for_update(&self, before: &Object, after: &mut Object);
        wishes_by_metadata =>
            metadata_bumps_generation(&self, before: &Object, after: &Object) -> bool;
        update_warnings =>
            warnings_on_update(&self, before: &Object, after: &Object) -> Vec<String>;
        prepare_status =>
            prepare_for_status_update(&self, before: &Object, after: &mut Object, now: Timestamp);
        kept_by_status => status_reset_fields(&self) -> &'static [&'static str];
        status_warnings => warnings_on_status_update(&self, object: &Object) -> Vec<String>;
        merge_part =>
            merge_subresource(&self, subresource: Subresource, current: &Object, desired: &Object) -> Object;
        replicas => replicas_paths(&self) -> (&str, &str);
        selector_text => scale_selector(&self, object: &Object) -> String;
    }
    DeleteStrategy {
        undeletable => deletion_forbidden(&self, object: &Object) -> Option<&'static str>;
        delete_warning => warning_on_delete(&self, options: &DeleteOptions) -> Option<&'static str>;
        is_graceful => supports_graceful_delete(&self) -> bool;
        grace => grace_period_seconds(&self, object: &Object, options: &DeleteOptions) -> i64;
        is_held => is_removal_blocked(&self, object: &Object) -> bool;
        orphans => orphans_by_default(&self) -> bool;
        mark_deleted => mark_terminating(&self, object: &mut Object);
        expires => has_ttl(&self) -> bool;
    }
    Validation {
        check_name => validate_name(&self, name: &str) -> Vec<String>;
        validate =>
            validate(&self, object: &Object, before: Option<&Object>, limits: Limits, causes: &mut Causes);
        validate_create => validate_create(&self, object: &Object, causes: &mut Causes);
        validate_update =>
            validate_update(&self, before: &Object, after: &Object, causes: &mut Causes);
        validate_version =>
            validate_version(&self, before: Option<&Object>, after: &Object, causes: &mut Causes);
        validate_status =>
            validate_status_update(&self, before: &Object, after: &Object, causes: &mut Causes);
        validate_approval =>
            validate_approval(&self, before: &Object, after: &Object, causes: &mut Causes);
        validate_part =>
            validate_subresource(&self, subresource: Subresource, before: &Object, after: &Object, causes: &mut Causes);
        spec_warnings => spec_warnings(&self, object: &Object) -> Vec<String>;
        inactive => inactive_reason(&self) -> Option<&'static str>;
        deprecation => deprecation_warning(&self) -> Option<&str>;
    }
    Allocation {
        claims => allocated(&self, object: &Object) -> Vec<Claim>;
        choices => to_allocate(&self, object: &Object) -> Vec<AllocationRequest>;
        complete_claims => finish_allocation(&self, object: &mut Object);
        already_claimed => already_allocated(&self, object: &Object, claim: &Claim) -> Cause;
    }
    TableConvertor {
        layout => layout(&self) -> Layout;
        columns => column_definitions(&self) -> Vec<Value>
            = Defaults(Strategy::layout(self)).column_definitions();
        cells => cells(&self, object: &Object, now: Timestamp) -> Vec<Value>
            = TableConvertor::cells(&Defaults(Strategy::layout(self)), object, now);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::Strategy;
    use crate::kinds::{DEPLOYMENT, EVENT, EVENT_V1, Kind, LEASE, POD, Resource};
    use crate::object::{Key, Object};
    use crate::table::{self, Layout};

    /// A kind as an outside program wrote it before the trait was divided.
    struct Horses;

    impl Strategy for Horses {
        fn resource(&self) -> Resource {
            Resource::new("example.com", "Horse", "horses")
        }

        fn default(&self, horse: &mut Object) {
            horse.set("/legs", 4);
        }

        fn creates_on_update(&self) -> bool {
            true
        }

        fn layout(&self) -> Layout {
            Layout {
                columns: &const { [table::number("Legs")] },
                cells: |horse, _| vec![horse.int("/legs").into()],
            }
        }
    }

    #[test]
    fn a_flat_strategy_implements_every_concern() {
        let kind = Kind::new(Horses);
        let mut horse = Object::new(&kind, &Key::namespaced("a", "b"));
        kind.scheme().set_defaults(&mut horse);
        assert_eq!(kind.resource(), "horses.example.com");
        assert!(kind.update_strategy().allow_create_on_update());
        assert!(kind.strategy().creates_on_update());

        // The default columns and cells follow the overridden layout.
        let columns = kind.table_convertor().column_definitions();
        assert_eq!(columns, [table::number("Legs").definition()]);
        assert_eq!(kind.table_convertor().cells(&horse, jiff::Timestamp::UNIX_EPOCH), [json!(4)]);

        assert!(kind.update_strategy().allow_unconditional_update());
        assert_eq!(kind.update_strategy().status_reset_fields(), ["/spec"]);
        assert_eq!(kind.create_strategy().initial_status(&horse), Some(json!({})));
        assert!(!kind.validation().validate_name("A_B").is_empty());
    }

    #[test]
    fn a_built_in_kind_has_the_flat_methods() {
        let flat: &dyn Strategy = POD.strategy();
        let mut pod = Object::new(&POD, &Key::namespaced("a", "b"));
        pod.set("/spec/nodeName", "n");
        flat.default(&mut pod);
        assert_eq!(pod.text("/spec/restartPolicy"), Some("Always"));
        assert_eq!(flat.resource(), **POD);
        assert_eq!(flat.node(&pod), Some("n"));
        assert!(flat.is_graceful());
        assert_eq!(flat.columns(), POD.table_convertor().column_definitions());
        assert_eq!(EVENT_V1.strategy().stored(), Some(&*EVENT));
        assert_eq!(DEPLOYMENT.strategy().kept_by_status(), ["/spec", "/metadata/labels"]);
        assert!(!LEASE.strategy().updates_unconditionally());
    }
}
