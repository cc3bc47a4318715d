"""Makes the image of a container version, with the Podman or Docker of this machine."""
