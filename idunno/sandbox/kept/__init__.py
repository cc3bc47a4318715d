"""The files that an app keeps without a declared path (decision 124)."""
