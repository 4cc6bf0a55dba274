"""Tests of the client against PROTOCOL.md and against a real server."""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[3] / "verify/kit"))
