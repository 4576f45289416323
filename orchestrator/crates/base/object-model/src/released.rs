//! Old names that were released, kept so that outside programs still compile.

#![expect(deprecated, reason = "this file defines the deprecated items")]

use jiff::Timestamp;
use serde_json::Value;

use crate::claim::{AllocationRequest, Claim};
use crate::kind::custom::Custom;
use crate::kind::strategy::{
    Allocation, ClassChoice, CreateStrategy, DeleteStrategy, KindStrategy, Scheme, TableConvertor,
    UpdateStrategy, Validation, impl_defaults,
};
use crate::kind::{Kind, Resource};
use crate::lifecycle::{DeleteOptions, Subresource};
use crate::object::Object;
use crate::resources::{ContainerStatusResources, PodResources, Resources};
use crate::selector::Requirement;
use crate::status::{Cause, Status};
use crate::table::{Layout, PLAIN};
use crate::validate::Limits;
use crate::validate::error::Causes;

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
