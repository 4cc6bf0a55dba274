"""Tests of the client against PROTOCOL.md and against a real server."""
