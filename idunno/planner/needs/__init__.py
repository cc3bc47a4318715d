"""What a project's code shows that it needs: downloads, programs, and files that last."""
