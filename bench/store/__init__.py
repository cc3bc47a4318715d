"""The file store and its backups."""
