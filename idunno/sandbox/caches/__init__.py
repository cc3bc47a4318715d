"""The cache directories of containers (decision 91)."""
