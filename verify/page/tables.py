#!/usr/bin/env python3
"""Tests the live page of a table server in Chromium.

    tables.py --seriatim target/debug/seriatim [--screenshots DIR]

Starts a table server with tokens, puts it under load, and gives it names that are markup, terminal escapes and bidi controls.
"""

import argparse
import hashlib
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import shop
from browser import Browser, chromium, wait_for
from checks import SIZES, check_console, check_narrow, check_requests, run_checks, take_screenshots

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "verify/kit"))
sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "clients/python"))
import kit

import seriatim

TOKENS = {"admin": "boss", "client": "shop"}
MARKUP = "<img src=x onerror=alert(1)>"
EVIL = f"{MARKUP}\x1b[2J\u202e"
EVIL_AS_SHOWN = MARKUP + r"\u{1b}[2J\u{202e}"


def secret(name: str) -> str:
    return f"secret-of-{name}"


def rows(browser: Browser, panel: str) -> list[list[str]]:
    script = """
        const rows = [...document.querySelectorAll(`#${arguments[0]}:not([hidden]) tbody tr`)];
        return rows.map((row) => [...row.cells].map((cell) => cell.textContent));"""
    return list(browser.run(script, panel))


def row_of(browser: Browser, panel: str, first_cell: str) -> list[str]:
    """Waits for the row that starts with this text."""
    found: list[str] = wait_for(
        f"{first_cell!r} in the panel {panel}",
        lambda: next((row for row in rows(browser, panel) if row[0] == first_cell), None),
    )
    return found


def text(browser: Browser, selector: str) -> str:
    return str(browser.run("return document.querySelector(arguments[0]).innerText", selector))


def enter_token(browser: Browser, token: str) -> None:
    browser.write("#unlock input", token)
    browser.click("#unlock button")


def check_locked(browser: Browser) -> None:
    assert wait_for("the store", lambda: rows(browser, "stores"))[0][1] == "ok"
    assert text(browser, "#backup") == "none yet"
    enter_token(browser, secret("shop"))
    wait_for("the refusal of a client's token", lambda: "no admin token" in text(browser, "#unlock-error"))
    page = browser.run("return document.documentElement.outerHTML")
    assert not [name for name in ("orders", "checkout", "mailer", "receipts") if name in page], (
        "the page has a name without an admin token"
    )


def check_unlocked(browser: Browser) -> None:
    enter_token(browser, secret("boss"))
    wait_for("the size of a table", lambda: row_of(browser, "sizes", "customers")[1:4] == ["values", "100", "33 KiB"])
    assert row_of(browser, "sizes", "sales")[1] == "counters"
    assert row_of(browser, "open", "monthly report")[1:3] == ["shop", "its client"]
    wait_for("a slow transaction in red", lambda: browser.run('return document.querySelector("#open tr.trouble") !== null'))
    wait_for("a consumer that lags", lambda: row_of(browser, "consumers", "search-index")[3].endswith(" s"))
    kept = browser.run("""
        const inputs = [...document.querySelectorAll("input")].map((input) => input.value);
        return JSON.stringify([localStorage, sessionStorage, document.cookie, location.href, document.body.outerHTML, inputs]);""")
    assert secret("boss") not in kept, "the token is somewhere else than in memory"


def check_queues(browser: Browser, db: seriatim.Tables) -> None:
    """A row has the name, the jobs, the age of the oldest due job, the failed attempts, and the jobs that are given up."""

    def in_red() -> list[str]:
        return list(
            browser.run('return [...document.querySelectorAll("#queues tr.trouble")].map((row) => row.cells[0].textContent)')
        )

    wait_for("jobs that wait for a worker", lambda: row_of(browser, "queues", "parcel labels")[2].endswith(" s"))
    _, jobs, _, *failures = row_of(browser, "queues", "parcel labels")
    assert (jobs, failures) == ("3", ["0", "0"])
    wait_for("a job that is given up", lambda: row_of(browser, "queues", "receipts")[3:] == ["1", "1"])
    assert in_red() == ["receipts"]
    assert "seriatim tables jobs failed" in text(browser, "#queues-hint")

    assert db.retry_job("receipts", db.failed_jobs("receipts")[0].id)
    wait_for("the retried job", lambda: row_of(browser, "queues", "receipts")[1::3] == ["1", "0"])
    assert in_red() == []


def check_names_stay_text(browser: Browser) -> None:
    row_of(browser, "queues", EVIL_AS_SHOWN)
    row_of(browser, "sizes", EVIL_AS_SHOWN + "x" * 200)
    row_of(browser, "open", EVIL_AS_SHOWN)
    row_of(browser, "consumers", MARKUP.replace(" ", "/"))
    assert row_of(browser, "keys", r'"<b>\xff\x00"')[1] == EVIL_AS_SHOWN + "x" * 200
    assert browser.run('return document.querySelectorAll("img, b").length') == 0, "a name has become an element"
    assert not set(text(browser, "body")) & {"\x1b", "\u202e"}, "a control character is on the page"


def check_reload_forgets(browser: Browser) -> None:
    browser.call("POST", "/refresh", {})
    wait_for("the form for the token", lambda: "Admin token" in text(browser, "main"))
    assert not rows(browser, "sizes")


@contextmanager
def evil_names(db: seriatim.Tables, labelled: seriatim.Tables) -> Iterator[None]:
    """Has a table, a key, a consumer, a queue and an open transaction with such names. `labelled` has such a label."""
    table, key = EVIL + "x" * 200, b"<b>\xff\x00"

    def lose(tx: seriatim.TableTransaction) -> None:
        tx.get(table, key)
        labelled.run(lambda winner: winner.put(table, key, "1"), independent=True)
        tx.put(table, key, "2")

    with suppress(seriatim.Conflict):
        db.run(lose, attempts=1)
    db.follow(holder=MARKUP.replace(" ", "/"))
    db.enqueue(EVIL, "")
    with labelled.snapshot(timeout=600):
        yield


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seriatim", required=True, help="the program")
    parser.add_argument("--screenshots", type=Path, metavar="DIR", help="writes pictures of the page there")
    arguments = parser.parse_args()
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        lines = [f"{role} {name} {hashlib.sha256(secret(name).encode()).hexdigest()}\n" for role, name in TOKENS.items()]
        (directory / "tokens").write_text("".join(lines))
        flags = f"--tokens={directory / 'tokens'}", "--slow-transaction-ms=1000", "--conflict-index-mb=4", "--no-busy-poll"
        server = kit.TableServer(Path(arguments.seriatim).resolve(), directory / "tables", *flags)
        stack.enter_context(server.start("--admin=127.0.0.1:0"))
        db = stack.enter_context(seriatim.open_tables(server.address, token=secret("shop")))
        labelled = stack.enter_context(seriatim.open_tables(server.address, token=secret("shop"), label=EVIL))
        stack.enter_context(evil_names(db, labelled))
        stack.enter_context(shop.running(db, orders=900))
        browser, url = stack.enter_context(chromium()), f"http://{server.ports['admin']}/"
        browser.resize(*SIZES["desktop"])
        browser.call("POST", "/url", {"url": url})
        checks: dict[str, Callable[[], None]] = {
            "no names without an admin token": lambda: check_locked(browser),
            "an admin sees tables, transactions and consumers": lambda: check_unlocked(browser),
            "an admin sees the queues and their failures": lambda: check_queues(browser, db),
            "names stay text": lambda: check_names_stay_text(browser),
            "a phone does not scroll sideways": lambda: check_narrow(browser),
            "no errors on the console": lambda: check_console(browser),
            "no request to another host": lambda: check_requests(browser, url),
        }
        if arguments.screenshots:
            checks["screenshots"] = lambda: take_screenshots(browser, arguments.screenshots)
        checks["a reload forgets the token"] = lambda: check_reload_forgets(browser)
        return run_checks(checks)


if __name__ == "__main__":
    sys.exit(main())
