"""What this machine has installed, and the commands that install what is missing."""
