"""The master's side of virtual time. The engine (crates/tester/engine) has the clock, the network and the servers."""
