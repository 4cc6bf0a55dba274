"""Collects the names that scripts and dashboards depend on: commands, flags, metrics, HTTP routes and JSON keys."""

import contextlib
import http.client
import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import kit
from logged import Shop
from processes import HAS_LAYOUT_2, HAS_TABLE_SERVER, Sandbox, commit, run, run_json, wait_until

import seriatim

# The routes to try on an admin port. Those that a release answers count as its names.
ROUTES = ("/", "/metrics", "/status", "/transactions", "/conflicts", "/healthz", "/readyz", "/caughtupz")
SEQUENCER_COMMANDS = ("status", "cluster status", "tx ls", "invalid ls", "store ls", "ts get", "bench tx --count 9")
TABLE_COMMANDS = ("tables ls", "tables get plain 2", "tables scan plain --limit 1")
# From d8ee047b on, an operator's commands work through the port of a table server too.
OPERATOR_COMMANDS = ("tables status", "tables verify", "feed ls") if HAS_LAYOUT_2 else ()
# The lists in a table server's status that are empty until a background thread has filled them.
LATE_LISTS = (".database.stores", ".sequencer.cleaning.stores", ".sequencer.feeds.0.holders")


def flags_in(help_text: str) -> list[str]:
    return re.findall(r"^  (?:-\w,|   ) (--[\w-]+)", help_text, re.MULTILINE)


def flags_by_command(binary: Path) -> dict[str, list[str]]:
    """Every command that the help lists, such as "tables serve", with its flags."""
    flags = {}
    commands: list[list[str]] = [[]]
    for command in commands:
        text = run(binary, *command, "-h")
        listed = text.partition("\nCommands:\n")[2].partition("\n\n")[0]
        commands += [[*command, name] for name in re.findall(r"^  (?!help )([\w-]+)", listed, re.MULTILINE)]
        flags[" ".join(command)] = flags_in(text)
    return flags


def output_names(binary: Path) -> set[str]:
    """The metrics, routes and JSON keys that the binary shows, as far as the release under test has its kind of server."""
    with Sandbox() as box:
        found = sequencer_names(box, binary)
        if HAS_TABLE_SERVER:
            found |= {f"table server: {name}" for name in table_server_names(box, binary)}
    # Alarms depend on the machine, and positions in lists on timing.
    return {re.sub(r"\.\d+", "", name) for name in found if ".alarms." not in name}


def sequencer_names(box: Sandbox, binary: Path) -> set[str]:
    server = box.serve(binary, "data", "--cluster-init")
    # Empty lists have no keys, so the server gets an open transaction, an invalid one and a store.
    with seriatim.connect(server.address, timeout=60) as client, client.transaction():
        with client.transaction() as invalid:
            invalid.invalidate()
        client.register_store("bern")
        commit(client)
        wait_until("the admin port shows the cluster", lambda: bool(json.loads(get(server, "/status") or "{}").get("cluster")))
        # The status of the first two releases does not list stores.
        if "cleaning" in json.loads(get(server, "/status") or "{}"):
            wait_until("the admin port shows the store", lambda: "bern" in (get(server, "/status") or ""))
        return admin_names(server) | command_names(binary, server, SEQUENCER_COMMANDS)


def table_server_names(box: Sandbox, binary: Path) -> set[str]:
    server = box.serve_tables(binary, box.directory / "tables", "--admin", kit.reserved_address())
    Shop().fill(server)

    def shows_all_lists() -> bool:
        shown = dict(leaves(json.loads(get(server, "/status") or "{}")))
        return all(f"{path}.0.name" in shown for path in LATE_LISTS)

    if HAS_LAYOUT_2:
        wait_until("the admin port shows the store", shows_all_lists)
    return command_names(binary, server, TABLE_COMMANDS + OPERATOR_COMMANDS) | admin_names(server)


def admin_names(server: kit.Server) -> set[str]:
    pages = {route: get(server, route) for route in ROUTES}
    found = {f"GET {route}" for route, page in pages.items() if page is not None}
    found |= set(re.findall(r"^# TYPE .*", pages["/metrics"] or "", re.MULTILINE))
    for route in ("/status", "/transactions", "/conflicts"):
        found |= {key for key, _ in leaves(json.loads(pages[route] or "{}"), route)}
    return found


def command_names(binary: Path, server: kit.Server, commands: tuple[str, ...]) -> set[str]:
    found = set()
    for command in commands:
        found |= {key for key, _ in leaves(run_json(binary, *command.split(), "--addr", server.address), command)}
    return found


def get(server: kit.Server, route: str) -> str | None:
    """The page of the admin port, or None if it has no such route."""
    with contextlib.closing(http.client.HTTPConnection(server.ports["admin"], timeout=60)) as connection:
        connection.request("GET", route)
        response = connection.getresponse()
        return None if response.status == 404 else response.read().decode()


def leaves(value: Any, path: str = "") -> Iterator[tuple[str, Any]]:
    """The scalars of a JSON value, each with its path."""
    if isinstance(value, (dict, list)):
        for key, inner in value.items() if isinstance(value, dict) else enumerate(value):
            yield from leaves(inner, f"{path}.{key}")
    else:
        yield path, value
