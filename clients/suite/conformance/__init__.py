"""The driver of the clients' conformance suite: see README.md."""
