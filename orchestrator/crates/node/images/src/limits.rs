//! Bounds on the memory that an image can take while it is read. Pure.

use std::io;
use std::path::Path;

/// A parsed value takes up to a hundred times its text, so a document's length is not bound enough.
const JSON_VALUES_MAX: usize = 1 << 16;
/// Enough for some 400,000 directories.
const NAME_BYTES_MAX: usize = 64 << 20;
/// What a name takes in a collection, besides its text.
const ENTRY_BYTES: usize = 64;

/// Refuses a document with too many values. Punctuation within strings counts too.
pub(super) fn check_json(text: &[u8]) -> Result<(), String> {
    if text.iter().filter(|byte| matches!(byte, b'{' | b'[' | b',')).count() > JSON_VALUES_MAX {
        return Err(format!("has more than {JSON_VALUES_MAX} values"));
    }
    Ok(())
}

/// Counts the names that are kept in memory. They compress to almost nothing.
#[derive(Default)]
pub(super) struct NameBudget {
    spent: usize,
}

impl NameBudget {
    pub(super) fn spend(&mut self, name: &Path) -> io::Result<()> {
        self.spent += ENTRY_BYTES + name.as_os_str().len();
        if self.spent > NAME_BYTES_MAX {
            let limit = NAME_BYTES_MAX >> 20;
            let text = format!("the names of directories and links take more than {limit} MiB");
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        Ok(())
    }
}
