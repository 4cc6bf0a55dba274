"""The driver of the clients' conformance suite: see docs/testing.md."""
