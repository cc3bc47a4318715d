"""The `docker build` and `docker run` lines of a project. They are only suggested, never run."""
