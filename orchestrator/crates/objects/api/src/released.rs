//! Old names that were released, kept so that outside programs still compile.

use crate::indexes::Indexes;
use crate::schema::FieldValidation;

impl FieldValidation {
    #[deprecated(note = "renamed to `enforce`")]
    pub fn judge(self, errors: Vec<String>) -> Result<Vec<String>, String> {
        self.enforce(errors)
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
