"""The master, which runs scripts in real and in virtual time."""
