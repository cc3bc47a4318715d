"""`--fetch`: starts a project on this machine, and stores its downloads with the version."""
