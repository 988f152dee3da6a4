"""The labs: their models, starters and handouts, and each kind of lab folder."""
