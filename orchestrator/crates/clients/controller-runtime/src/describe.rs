//! How the log and `status` name the key of a work queue.

use api::{Key, Kind};

/// A key that people can read. Unlike `Display`, it can be implemented for tuples and options.
pub trait Describe {
    /// The words that follow "the controller cannot reconcile".
    fn describe(&self) -> String;
}

impl Describe for Key {
    fn describe(&self) -> String {
        self.to_string()
    }
}

impl Describe for String {
    fn describe(&self) -> String {
        self.clone()
    }
}

impl Describe for (Kind, Key) {
    fn describe(&self) -> String {
        let (kind, key) = self;
        format!("{} {key}", kind.kind)
    }
}

/// The only key of a controller that reconciles everything at once.
impl Describe for () {
    fn describe(&self) -> String {
        "its objects".to_owned()
    }
}

/// `None` stands for all keys.
impl<K: Describe> Describe for Option<K> {
    fn describe(&self) -> String {
        self.as_ref().map_or_else(|| "its objects".to_owned(), K::describe)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::record_failure;

    #[test]
    fn a_warning_names_the_object_as_users_do() {
        let key = (Kind::clone(&api::kinds::POD), Key::namespaced("shop", "web"));
        record_failure("test", &key.describe(), &"refused");

        let summary = "the test controller cannot reconcile Pod shop/web";
        assert!(tasks::health::failing().iter().any(|task| task.summary == summary));
    }
}
