"""What the kernel knows of TCP connections."""
