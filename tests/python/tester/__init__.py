"""`ovid test`, and what it shares with the labs."""
