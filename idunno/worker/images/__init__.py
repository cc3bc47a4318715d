"""The images of containers on a worker."""
