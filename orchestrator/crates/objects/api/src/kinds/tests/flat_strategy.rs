//! The released trait that has all concerns of a kind.

#![expect(deprecated, reason = "tests a deprecated trait")]

use serde_json::json;

use crate::kinds::{DEPLOYMENT, EVENT, EVENT_V1, Kind, LEASE, POD, Resource};
use crate::object::{Key, Object};
use crate::table::{self, Layout};
use object_model::kind::Strategy;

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
