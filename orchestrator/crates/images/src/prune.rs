//! Removing all unused images at once, as `crictl rmi --prune` does.

use super::builtin;
use super::error::ImageError;
use super::reference::Reference;
use super::store::ImageStore;

impl ImageStore {
    /// Removes the images that no container uses, and returns their names. Imported images cannot
    /// be pulled again, so they go only with `imported`.
    pub fn prune(&self, imported: bool) -> Result<Vec<String>, ImageError> {
        let mut removed = Vec::new();
        for (name, image) in self.list()? {
            // A name with a digest is what is left of an image that another one replaced.
            let wanted = imported || image.is_pulled() || name.contains('@');
            if !wanted || builtin::holds(&Reference::parse(&name)?) || !self.is_unused(&image)? {
                continue;
            }
            match self.remove(&name) {
                Ok(()) => removed.push(name),
                // A container or another command was faster.
                Err(ImageError::InUse(_) | ImageError::NotFound(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(removed)
    }
}
