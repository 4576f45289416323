//! `PodTemplates`: standalone pod templates. No built-in controller uses them.

use serde_json::Value;

use super::pod;
use crate::LabelSelector;
use crate::defaults::inner;
use crate::object::Object;
use crate::table::{Layout, column, name, or_none};
use crate::validate::Limits;
use crate::validate::error::{Causes, Path, text};
use object_model::kind::Resource;
use object_model::kind::strategy::{
    KindStrategy, Scheme, TableConvertor, Validation, impl_defaults,
};

pub(super) struct PodTemplates;

impl KindStrategy for PodTemplates {
    fn resource(&self) -> Resource {
        Resource::new("", "PodTemplate", "podtemplates").with_generation().returned_when_deleted()
    }
}

impl Scheme for PodTemplates {
    fn set_defaults(&self, template: &mut Object) {
        let template = inner(template.content_mut(), "template");
        if let Some(spec) = template.and_then(|template| inner(template, "spec")) {
            pod::apply_spec(spec);
        }
    }
}

impl Validation for PodTemplates {
    fn validate(&self, template: &Object, _: Option<&Object>, _: Limits, causes: &mut Causes) {
        let none = Value::Null;
        pod::check_template(
            template.get("/template").unwrap_or(&none),
            &Path::root("template"),
            causes,
        );
    }

    fn spec_warnings(&self, object: &Object) -> Vec<String> {
        pod::warnings(object, "/template")
    }
}

impl TableConvertor for PodTemplates {
    fn layout(&self) -> Layout {
        LAYOUT
    }
}

impl_defaults!(PodTemplates: CreateStrategy, UpdateStrategy, DeleteStrategy, Allocation);

const LAYOUT: Layout = Layout {
    columns: &[column("Name"), column("Containers"), column("Images"), column("Pod Labels")],
    cells: |object, _| {
        let of_all = |field: &str| {
            let all = object.items("/template/spec/containers").iter();
            Value::from(all.map(|container| text(container, field)).collect::<Vec<_>>().join(","))
        };
        let labels = object.get("/template/metadata/labels").map(LabelSelector::from_map);
        let labels = labels.map(|labels| labels.to_text());
        vec![name(object), of_all("name"), of_all("image"), or_none(labels.as_deref())]
    },
};

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::kinds;
    use crate::table::shown;

    #[test]
    fn a_row_tells_what_the_pods_are() {
        let containers = json!([{"name": "a", "image": "i"}, {"name": "b", "image": "j"}]);
        let template =
            json!({"metadata": {"labels": {"app": "web"}}, "spec": {"containers": containers}});
        assert_eq!(
            shown(&kinds::POD_TEMPLATE, json!({"template": template})),
            json!(["x", "a,b", "i,j", "app=web"])
        );
    }
}
