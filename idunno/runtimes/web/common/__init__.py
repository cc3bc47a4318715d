"""What apps in the sandbox and in containers share."""
