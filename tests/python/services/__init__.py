"""The gossip daemon and the store, through their commands and ports."""
