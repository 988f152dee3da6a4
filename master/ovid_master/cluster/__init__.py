"""Runs the servers and clients of `ovid test`, which no script controls."""
