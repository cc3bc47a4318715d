"""The commands with which a message tells the user to install something."""
