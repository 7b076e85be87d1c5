"""Finding and reading image files, and converting images to normalised arrays."""
