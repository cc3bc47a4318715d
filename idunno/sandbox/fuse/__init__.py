"""The FUSE mount through which a process reaches a volume that has a secondary (decision 126)."""
