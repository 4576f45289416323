//! Scales: the body of any kind's `scale` sub-resource. They are not stored.

use std::sync::LazyLock;

use super::strategy::{KindStrategy, TableConvertor, impl_defaults};
use super::{Kind, Resource};
use crate::table::{Layout, age, column, name, number};

/// The number of replicas of an object.
pub static SCALE: LazyLock<Kind> = LazyLock::new(|| Kind::new(Scales));

struct Scales;

impl KindStrategy for Scales {
    fn resource(&self) -> Resource {
        Resource::new("autoscaling", "Scale", "scales")
    }
}

impl TableConvertor for Scales {
    fn layout(&self) -> Layout {
        LAYOUT
    }
}

impl_defaults!(
    Scales: Scheme, CreateStrategy, UpdateStrategy, DeleteStrategy, Validation, Allocation
);

const LAYOUT: Layout = Layout {
    columns: &[column("Name"), number("Desired"), number("Available"), column("Age")],
    cells: |scale, now| {
        let count = |pointer| scale.int(pointer).unwrap_or(0).into();
        vec![name(scale), count("/spec/replicas"), count("/status/replicas"), age(scale, now)]
    },
};
