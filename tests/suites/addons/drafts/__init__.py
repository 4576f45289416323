"""Add-ons that have not been built, or have not passed. The suite runs one once it is moved up."""
