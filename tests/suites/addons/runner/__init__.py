"""What the add-ons share: the builder of images, the machines and a user's shell."""
