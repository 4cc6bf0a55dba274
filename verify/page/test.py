#!/usr/bin/env python3
"""Tests the live page in Chromium, against a server that is already under load.

    test.py --url http://127.0.0.1:7601/ --client 127.0.0.1:7600 [--token ADMIN_TOKEN] [--screenshots DIR]

Needs `chromium` and `chromedriver` on the path (Debian: chromium, chromium-driver), and no Python packages.
"""

import argparse
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path

from browser import Browser, chromium, wait_for
from checks import SIZES, check_console, check_narrow, check_requests, run_checks, take_screenshots

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "clients/python"))
import seriatim


def values(browser: Browser) -> dict[str, str]:
    """The values beside the charts, by chart and name."""
    shown: dict[str, str] = browser.run("""
        const text = (element, selector) => element.querySelector(selector).textContent;
        const told = [...document.querySelectorAll("figure dl div")].map((pair) =>
            [`${text(pair.closest("figure"), "h2")}: ${text(pair, "dt")}`, text(pair, "dd")]);
        return Object.fromEntries(told);""")
    return shown


def check_charts_move(browser: Browser) -> None:
    moving = ["Transactions: committed", "Commit latency: p50", "Sync to disk: p50", "Commits per sync: mean"]
    moving.append("Saturation: turn, p99")

    def values_under_load() -> dict[str, str] | None:
        now = values(browser)
        return now if all(now[name][0] in "123456789" for name in moving) else None

    first = wait_for("values under load", values_under_load)
    for name in moving[:2]:
        wait_for(f"another value than {first[name]} of {name}", partial(lambda key: values(browser)[key] != first[key], name))
    drawn = 'return [...document.querySelectorAll("canvas")].map((canvas) => canvas.toDataURL())'
    before = browser.run(drawn)
    wait_for("every chart drawn anew", lambda: all(now != then for now, then in zip(browser.run(drawn), before)))


def check_queues(browser: Browser) -> None:
    shown = 'return [...document.querySelectorAll("#waiting-begins, #queued-begins")].map((value) => value.textContent)'
    wait_for("both numbers of the queues", lambda: [text[0].isdigit() for text in browser.run(shown)] == [True, True])


def check_abort(browser: Browser, client: seriatim.Client | None, token: str) -> None:
    """Begins a transaction and invalidates it in the page. Without a client, invalidates the oldest one."""
    if client is None:
        end_in_page(browser, wait_for("a transaction", lambda: shown_transactions(browser))[0], token)
        return
    with client.transaction(label="page-test") as transaction:
        transaction.write("page-test")
        end_in_page(browser, str(transaction.write_pointer), token)
        try:
            transaction.commit()
        except seriatim.NotInProgress:
            return
        raise AssertionError("a transaction that the page had ended was committed")


def shown_transactions(browser: Browser) -> list[str]:
    return list(browser.run('return [...document.querySelectorAll("#transactions tbody tr")].map((row) => row.dataset.key)'))


def end_in_page(browser: Browser, pointer: str, token: str) -> None:
    wait_for(f"transaction {pointer} among the oldest", lambda: pointer in shown_transactions(browser))
    browser.click(f'#transactions tr[data-key="{pointer}"] button')
    asked_about = browser.run('return document.querySelector("#abort-tx").textContent')
    assert asked_about == pointer, f"the page asks about transaction {asked_about}"
    button = browser.run('return document.querySelector("#abort .danger").textContent')
    assert button == "Invalidate it", f"the button says {button}"
    if token:
        browser.write("#abort input", token)
    browser.click("#abort .danger")

    def has_ended() -> bool:
        error = browser.run('return document.querySelector("#abort-error").textContent')
        assert not error, f"the page could not end the transaction: {error}"
        return bool(browser.run('return !document.querySelector("#abort").open'))

    wait_for("the transaction's end", has_ended)
    wait_for(f"a list without transaction {pointer}", lambda: pointer not in shown_transactions(browser))


def check_nothing_jumps(browser: Browser) -> None:
    """Checks the cumulative layout shift. Below 0.1 counts as good."""
    jumped = browser.run("""
        const observer = new PerformanceObserver(() => {});
        observer.observe({ type: "layout-shift", buffered: true });
        const shifts = observer.takeRecords().filter((shift) => !shift.hadRecentInput);
        const moved = shifts.flatMap((shift) => shift.sources.map(({ node }) => node?.outerHTML?.slice(0, 80) ?? "text"));
        return { by: shifts.reduce((sum, shift) => sum + shift.value, 0), moved: [...new Set(moved)] };""")
    assert jumped["by"] < 0.1, f"the layout shifts by {jumped['by']:.3f}: {jumped['moved']}"


def check_silence(browser: Browser) -> None:
    told = 'return document.querySelector("#silence").textContent'
    network = {"latency": 0, "downloadThroughput": -1, "uploadThroughput": -1}
    browser.devtools("Network.emulateNetworkConditions", offline=True, **network)
    wait_for("the offline banner", lambda: "No answer since" in browser.run(told))
    browser.devtools("Network.emulateNetworkConditions", offline=False, **network)
    wait_for("the banner to disappear", lambda: not browser.run(told))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--url", required=True, help="the server's admin port, as http://HOST:PORT/")
    parser.add_argument("--client", help="the server's client address; without it, the oldest transaction is invalidated")
    parser.add_argument("--token", default="", help="a token with the role admin, where the server asks for one")
    parser.add_argument("--screenshots", type=Path, metavar="DIR", help="writes pictures of the page there")
    arguments = parser.parse_args()
    client = seriatim.connect(arguments.client, token=arguments.token or None) if arguments.client else None
    with chromium() as browser:
        browser.resize(*SIZES["desktop"])
        browser.call("POST", "/url", {"url": arguments.url})
        checks: dict[str, Callable[[], None]] = {
            "charts move under load": lambda: check_charts_move(browser),
            "the queues are counted": lambda: check_queues(browser),
            "the button invalidates a transaction": lambda: check_abort(browser, client, arguments.token),
            "the layout does not shift": lambda: check_nothing_jumps(browser),
            "a phone does not scroll sideways": lambda: check_narrow(browser),
            "no errors on the console": lambda: check_console(browser),
            # After the console: a browser writes failed requests there.
            "an outage shows a banner until it ends": lambda: check_silence(browser),
            "no request to another host": lambda: check_requests(browser, arguments.url),
        }
        exit_code = run_checks(checks)
        if arguments.screenshots:
            take_screenshots(browser, arguments.screenshots)
    return exit_code


if __name__ == "__main__":
    sys.exit(main())
