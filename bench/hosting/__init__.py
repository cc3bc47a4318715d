"""Models' processes: packages, the sandbox, and shared workers."""
