"""The benchmarks that are written in Python. README.md lists the files.

Debian's package linux-perf installs another module named `perf`. Python prefers this folder only if the folder has this file, and
if the root of the tree comes first in `sys.path`. So a script must insert the root there, and must not append it.
"""

import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
sys.path[1:1] = [str(ROOT / "verify/kit"), str(ROOT / "clients/python")]
