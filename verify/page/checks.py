"""The checks that the pages of a sequencer and of a table server share."""

import json
from collections.abc import Callable
from pathlib import Path
from urllib.parse import urlsplit

from browser import Browser

SIZES = {"phone": (390, 844), "desktop": (1280, 800), "wall": (1920, 1080)}


def check_narrow(browser: Browser) -> None:
    for width in (320, 390):
        browser.resize(width, 844)
        needed = browser.run("return document.documentElement.scrollWidth")
        assert needed <= width, f"the page needs {needed} pixels where there are {width}"


def check_console(browser: Browser) -> None:
    errors = [entry["message"] for entry in browser.log("browser") if entry["level"] == "SEVERE"]
    assert not errors, "errors on the console:\n" + "\n".join(errors)


def check_requests(browser: Browser, url: str) -> None:
    events = [json.loads(entry["message"])["message"] for entry in browser.log("performance")]
    asked = [event["params"]["request"]["url"] for event in events if event["method"] == "Network.requestWillBeSent"]
    assert any(address.endswith("/status") for address in asked), "no request was seen at all"
    foreign = {address for address in asked if urlsplit(address).netloc != urlsplit(url).netloc}
    assert not foreign, f"requests to others: {foreign}"


def take_screenshots(browser: Browser, directory: Path) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    for name, size in SIZES.items():
        browser.resize(*size)
        for scheme in ("light", "dark"):
            browser.prefer(scheme)
            browser.run("scrollTo(0, 0)")
            # The charts are drawn again in the next frame.
            next_frame = "requestAnimationFrame(() => setTimeout(arguments[0]))"
            browser.call("POST", "/execute/async", {"script": next_frame, "args": []})
            browser.screenshot(directory / f"{name}-{scheme}.png")


def run_checks(checks: dict[str, Callable[[], None]]) -> int:
    """Runs all checks in their order, prints each result, and returns the exit code."""
    failed = 0
    for name, check in checks.items():
        try:
            check()
            print(f"ok      {name}")
        except (AssertionError, RuntimeError, TimeoutError) as error:
            failed += 1
            print(f"FAILED  {name}: {error}")
    print(f"{len(checks) - failed} passed, {failed} failed")
    return 1 if failed else 0
