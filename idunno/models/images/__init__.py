"""Container images: their archives, and their files in a version."""
