//! The table columns of a kind.

use jiff::Timestamp;
use serde_json::Value;

use crate::object::Object;
use crate::table::{Column, Layout, PLAIN};

/// How `kubectl get` shows a kind's objects, after upstream's `rest.TableConvertor`. A kind with
/// fixed columns overrides [`Self::layout`]; a custom resource overrides the other two methods.
pub trait TableConvertor {
    /// The columns, and the function that computes the cells.
    fn layout(&self) -> Layout {
        PLAIN
    }

    /// The `columnDefinitions` of a Table.
    fn column_definitions(&self) -> Vec<Value> {
        self.layout().columns.iter().map(Column::definition).collect()
    }

    /// The cells of an object's row.
    fn cells(&self, object: &Object, now: Timestamp) -> Vec<Value> {
        (self.layout().cells)(object, now)
    }
}
