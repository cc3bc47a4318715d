"""Plans a container version: its Dockerfile, build context and start. This needs no engine."""
