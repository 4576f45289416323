"""One module for each add-on, with the recipe of its images and its job. See ./run --help."""
