#!/usr/bin/env python3
"""Checks the alert rules and the dashboard against a real server and Prometheus: check.py --seriatim PATH

Needs promtool and prometheus (Debian: apt-get install --no-install-recommends prometheus). Its child processes listen on
loopback and stop with it. Exits with 0 on success; otherwise prints the problems and exits with 1.
"""

import argparse
import json
import math
import pathlib
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Iterator
from typing import Any

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "verify/kit"))
sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "clients/python"))
from kit import Process, Server, TableServer

from seriatim import open_tables

HERE = pathlib.Path(__file__).resolve().parent
RULES, RULES_TEST = HERE / "rules.yml", HERE / "rules_test.yml"
DASHBOARD = HERE.parent / "grafana" / "seriatim.json"
# Values for Grafana's variables.
VARIABLES = {"$__rate_interval": "1m", "$instance": ".*", "$job": ".*"}
TIMEOUT_SECS = 60


class Prometheus:
    """A client of the Prometheus HTTP API."""

    def __init__(self, address: str) -> None:
        self.address = address

    def is_ready(self) -> bool:
        """Prometheus listens before it can serve queries."""
        try:
            with urllib.request.urlopen(f"http://{self.address}/-/ready", timeout=30):
                return True
        except urllib.error.HTTPError:
            return False

    def get(self, path: str, **parameters: str) -> Any:
        url = f"http://{self.address}/api/v1/{path}?{urllib.parse.urlencode(parameters)}"
        try:
            with urllib.request.urlopen(url, timeout=30) as reply:
                return json.load(reply)["data"]
        except urllib.error.HTTPError as error:
            # The body explains why the expression is invalid.
            raise ValueError(json.load(error)["error"]) from error

    def values(self, expression: str) -> list[float]:
        """One number for each series that the expression has now."""
        data = self.get("query", query=expression)
        samples = [data["result"]] if data["resultType"] == "scalar" else [series["value"] for series in data["result"]]
        return [float(value) for _, value in samples]


def promtool(*arguments: str | pathlib.Path, text: str | None = None) -> list[str]:
    """Runs promtool and returns the problems it reports."""
    done = subprocess.run(["promtool", *map(str, arguments)], input=text, capture_output=True, text=True, timeout=TIMEOUT_SECS)
    return [] if done.returncode == 0 else [f"promtool {' '.join(map(str, arguments[:2]))}:\n{done.stdout}{done.stderr}"]


def dashboard_expressions() -> Iterator[tuple[str, str]]:
    """Yields the panel title and expression of each query, with variables substituted."""
    for panel in json.loads(DASHBOARD.read_text())["panels"]:
        for target in panel.get("targets", []):
            expression = target["expr"]
            for name, value in VARIABLES.items():
                expression = expression.replace(name, value)
            yield panel["title"], expression


def check_expressions(prometheus: Prometheus) -> list[str]:
    """Evaluates all rule and dashboard expressions against a healthy server, and returns the problems."""
    groups = prometheus.get("rules")["groups"]
    rules = [("rule " + rule["name"], rule["query"], False) for group in groups for rule in group["rules"]]
    panels = [("panel " + title, expression, True) for title, expression in dashboard_expressions()]
    wrong = []
    for name, expression, has_to_answer in rules + panels:
        # A rule on a missing metric never fires, and nothing else would reveal that.
        selectors = set(re.findall(r"\b(?:seriatim_\w+|up\b)(?:{[^}]*})?", expression))
        if missing := [selector for selector in sorted(selectors) if not prometheus.values(selector)]:
            wrong.append(f"{name}: no series for {', '.join(missing)}")
            continue
        try:
            values = prometheus.values(expression)
        except ValueError as error:
            wrong.append(f"{name}: {error}\n  {expression}")
            continue
        if has_to_answer and all(map(math.isnan, values)):
            wrong.append(f"{name}: {'not a number' if values else 'no series'}\n  {expression}")
    print(f"{len(rules)} rules and {len(panels)} expressions of the dashboard were evaluated")
    return wrong


def check(seriatim: str, scratch: pathlib.Path) -> list[str]:
    """Runs all checks and returns the problems."""
    wrong = promtool("check", "rules", RULES) + promtool("test", "rules", RULES_TEST)
    tables = TableServer(seriatim, scratch / "tables", "--admin=127.0.0.1:0")
    with Server(seriatim, scratch / "data").start() as server, tables.start():
        # The metrics of job queues have series only once there is a queue.
        with open_tables(tables.address) as db:
            db.enqueue("mails", "alice")
        addresses = server.ports
        jobs = {"seriatim": addresses["admin"], "seriatim-tables": tables.ports["admin"]}
        # Without a header that asks for OpenMetrics it is the older text, which promtool reads.
        for admin in jobs.values():
            with urllib.request.urlopen(f"http://{admin}/metrics", timeout=30) as reply:
                wrong += promtool("check", "metrics", text=reply.read().decode())

        config = scratch / "prometheus.yml"
        # JSON is YAML.
        config.write_text(
            json.dumps(
                {
                    "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
                    "rule_files": [str(RULES)],
                    "scrape_configs": [{"job_name": job, "static_configs": [{"targets": [at]}]} for job, at in jobs.items()],
                }
            )
        )
        if problems := promtool("check", "config", config):
            return wrong + problems
        options = (
            f"--config.file={config}",
            f"--storage.tsdb.path={scratch / 'prometheus'}",
            "--web.listen-address=127.0.0.1:0",
        )
        with Process(scratch / "prometheus.log").spawn("prometheus", *options) as process:
            look = process.wait_until
            prometheus = Prometheus(process.says(r'msg="Listening on" address=(\S+)')[1])
            look("Prometheus is ready", prometheus.is_ready)
            # Rates are differences: one scrape before the load, and one after it.
            look("a first scrape", lambda: len(prometheus.values("up == 1")) == len(jobs))
            look("a scrape with the queue", lambda: prometheus.values("seriatim_tables_queue_jobs"))
            load = [seriatim, "bench", "tx", "--addr", addresses["client"], "--secs", "5", "-o", "json"]
            done = subprocess.run(load, capture_output=True, text=True, timeout=TIMEOUT_SECS)
            if done.returncode != 0:
                raise RuntimeError(f"{' '.join(load)} ended with {done.returncode}:\n{done.stderr}")
            loaded = time.time()
            look("a scrape after the load", lambda: prometheus.values(f"min(timestamp(up)) > {loaded}"))
            wrong += check_expressions(prometheus)
            # An active alert is not a failure: this machine's disk may be slow.
            for alert in prometheus.get("alerts")["alerts"]:
                print(f"{alert['state']}: {alert['annotations']['summary']}")
    return wrong


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seriatim", metavar="PATH", required=True, help="the program `seriatim`")
    arguments = parser.parse_args()
    # Stop the child processes on SIGTERM too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    if missing := [tool for tool in ("promtool", "prometheus") if not shutil.which(tool)]:
        sys.exit(f"{' and '.join(missing)} not found: apt-get install --no-install-recommends prometheus")
    with tempfile.TemporaryDirectory() as scratch:
        try:
            wrong = check(arguments.seriatim, pathlib.Path(scratch))
        except (RuntimeError, OSError, subprocess.TimeoutExpired) as error:
            wrong = [str(error)]
    for problem in wrong:
        print(f"FAILED: {problem}")
    print(f"{len(wrong)} failed" if wrong else "all checks passed")
    sys.exit(bool(wrong))


if __name__ == "__main__":
    main()
