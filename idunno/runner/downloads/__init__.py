"""What a process does about downloads: in the start of `--fetch`, and with fetched files."""
