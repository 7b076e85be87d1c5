"""Images: their files, and their conversion to arrays."""
