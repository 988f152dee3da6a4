"""The project's own checks, manual and packages."""
