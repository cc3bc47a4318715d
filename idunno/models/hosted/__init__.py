"""What all processes know about hosted code: requests to web apps, and secrets and ports."""
