//! [`SigningKeys`] on their way through crates that know no cryptography.

use std::any::Any;

use object_model::token::TokenKeys;

use crate::jwt::SigningKeys;

impl TokenKeys for SigningKeys {
    fn as_any(&self) -> &dyn Any {
        self
    }
}

impl<'a> From<&'a dyn TokenKeys> for &'a SigningKeys {
    fn from(keys: &'a dyn TokenKeys) -> Self {
        keys.as_any().downcast_ref().expect("there is no other type of token keys")
    }
}
