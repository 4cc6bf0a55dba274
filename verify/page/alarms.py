#!/usr/bin/env python3
"""Checks that each alarm appears in the metrics, the log, `seriatim status` and the live page.

    alarms.py --seriatim target/debug/seriatim

Starts servers with a panic, a full disk, a hung disk, a lost quorum, an expired certificate, an uncleaned store and a store that
fills a feed, and opens each page in Chromium. The full disk needs root and a loop device.
A table server's page is opened too.
"""

import argparse
import json
import os
import socket
import subprocess
import sys
import tempfile
import threading
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from browser import Browser, chromium, wait_for

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "verify/kit"))
sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "clients/python"))
import kit

from seriatim import messages, wire

CERTIFICATES = Path(__file__).resolve().parents[2] / "cli/tests/certificates"


class Server(kit.Server):
    """A running server that has a Unix socket too."""

    def __init__(self, binary: str, directory: Path, name: str, *flags: str, data: Path | None = None) -> None:
        self.socket = directory / f"{name}.sock"
        self.socket.unlink(missing_ok=True)
        super().__init__(binary, directory / name, "--unix", str(self.socket), *flags)
        self.data = data or self.data  # The log stays off a full disk.
        self.admin = self.start().ports["admin"]

    def metrics(self) -> str:
        with urllib.request.urlopen(f"http://{self.admin}/metrics", timeout=10) as answer:
            return str(answer.read(), "utf-8")


def expect(browser: Browser, server: Server, alarm: str) -> None:
    wait_for(f"the alarm {alarm} in the metrics", lambda: f'seriatim_alarm{{name="{alarm}"}} 1' in server.metrics())
    wait_for(f"the alarm {alarm} in the log", lambda: f'"alarm":"{alarm}"' in server.log.read_text())
    lines = [json.loads(line) for line in server.log.read_text().splitlines() if line.startswith("{")]
    said = [line["message"] for line in lines if line.get("alarm") == alarm]
    what = said[0].split(";")[0]
    status = subprocess.run(
        [server.binary, "status", "--addr", f"unix:{server.socket}"], capture_output=True, text=True, check=True
    ).stdout
    assert what in status, f"`status` does not say {what!r}:\n{status}"
    browser.call("POST", "/url", {"url": f"http://{server.admin}/"})
    shown = 'return document.querySelector("#alarms").textContent.toLowerCase()'
    wait_for(f"{what!r} on the page", lambda: what.lower() in browser.run(shown))
    if alarm == "store_not_cleaned":
        panel = 'return document.querySelector("#cleaning").textContent'
        wait_for("the store and its remedy in the panel", lambda: "orders: run its cleaner" in browser.run(panel))
    if alarm == "tail_half_full":
        expect_feeds(browser)
    print(f"ok      {alarm}: {what}")


def expect_feeds(browser: Browser) -> None:
    """Checks the table of the server that `lagging_store` starts."""
    tails = "700 KiB kept (100 KiB for open transactions), fullest tail at 68 %"
    wait_for(repr(tails), lambda: browser.run('return document.querySelector("#tails").textContent') == tails)
    rows = browser.run("""
        const rows = [...document.querySelectorAll("#feeds:not([hidden]) tbody tr")];
        return rows.map((row) => [...row.cells].slice(0, 4).map((cell) => cell.textContent));""")
    feed = "0000000000000007"
    assert rows == [["bern", feed, "store, fills the tail", "600 KiB"], ["audit", feed, "consumer", "600 KiB"]], rows


def panic(binary: str, directory: Path, stack: ExitStack) -> Server:
    # Servers with injected bugs use a separate directory, so the restart needs an injected bug too.
    dead = kit.Server(binary, directory / "panic", "--inject-bug", "panic-in-a-thread")
    dead.launch()
    assert dead.process.wait(timeout=20) == 101
    return Server(binary, directory, "panic", "--inject-bug", "stuck-disk")


def full_disk(binary: str, directory: Path, stack: ExitStack) -> Server:
    stack.enter_context(small_disk(directory))
    data = directory / "small/data"
    before = Server(binary, directory, "full", data=data)
    wait_for("preallocated segments", lambda: len(list(data.glob("segment-*"))) > 2)
    before.kill()
    # A restart frees preallocated segments, so the disk has to be filled continuously.
    is_over = threading.Event()
    filling = threading.Thread(target=fill, args=(directory / "small/filled", is_over))
    filling.start()
    stack.callback(filling.join)
    stack.callback(is_over.set)
    return Server(binary, directory, "full", data=data)


def fill(file: Path, is_over: threading.Event) -> None:
    """Keeps a disk full until `is_over` is set."""
    with file.open("wb") as filled:
        taken = 0
        while not is_over.wait(0.002):
            for size in (32 << 20, 1 << 20, 64 << 10, 4 << 10):
                try:
                    while True:
                        os.posix_fallocate(filled.fileno(), taken, size)
                        taken += size
                except OSError:
                    pass


@contextmanager
def small_disk(directory: Path) -> Iterator[None]:
    (directory / "small").mkdir()
    image = directory / "disk"
    with image.open("wb") as file:
        file.truncate(512 << 20)
    subprocess.run(["mkfs.ext4", "-q", "-F", "-m", "0", image], check=True)
    subprocess.run(["mount", "-o", "loop", image, directory / "small"], check=True)
    try:
        yield
    finally:
        subprocess.run(["umount", "-l", directory / "small"], check=True)


def lost_quorum(binary: str, directory: Path, stack: ExitStack) -> Server:
    members = ["--peers", "127.0.0.1:0"]
    first = Server(binary, directory, "first", "--cluster-init", *members)
    second = Server(binary, directory, "second", "--join", first.address, *members)
    stack.callback(second.kill)
    wait_for("two members with a vote", lambda: "seriatim_voters 2" in first.metrics())
    second.kill()
    return first


def hung_disk(binary: str, directory: Path, stack: ExitStack) -> Server:
    server = Server(binary, directory, "hung", "--dev", "--hang-file", str(directory / "hang"))
    # The next write is the renewal of the pointer window, a second after the start.
    (directory / "hang").touch()
    return server


def certificate(binary: str, directory: Path, stack: ExitStack) -> Server:
    files = ["--tls-cert", str(CERTIFICATES / "expired.pem"), "--tls-key", str(CERTIFICATES / "key.pem")]
    return Server(binary, directory, "certificate", *files)


def uncleaned_store(binary: str, directory: Path, stack: ExitStack) -> Server:
    server = Server(binary, directory, "uncleaned", "--dev", "--cleaning-alarm-secs", "1")
    subprocess.run([binary, "store", "register", "orders", "--addr", server.address], capture_output=True, check=True)
    urllib.request.urlopen(f"http://{server.admin}/readyz?write=1", timeout=10).close()
    return server


def lagging_store(binary: str, directory: Path, stack: ExitStack) -> Server:
    server = Server(binary, directory, "lagging", "--dev", "--feed-tail-mb", "1")
    stack.callback(server.kill)
    # The Python client has no calls for feeds.
    connection, frames = stack.enter_context(socket.create_connection((server.host, server.port), 20)), wire.Frames()

    def ask(op: int, *fields: bytes) -> bytes:
        connection.sendall(wire.frame(op, 1, b"".join(fields)))
        replies: list[wire.Frame] = []
        while not replies:
            received = connection.recv(4096)
            assert received, "the server closed the connection"
            replies = frames.feed(received)
        assert replies[0].op == op + 0x80 and (op == 1 or replies[0].body[0] == 0), replies[0]
        return replies[0].body[1:]

    def piece(kib: int) -> bytes:
        """One that counts this much, with its overhead."""
        return wire.varint(kib * 1024 - 64) + bytes(kib * 1024 - 64)

    ask(1, messages.hello(1, None, "page-test"))
    feed = wire.u64(7)
    committed, staging = (ask(2, b"\0\1")[:8] for _ in range(2))  # Begin
    ask(35, b"\1", feed, b"\1", wire.text("bern"))  # Create
    ask(35, b"\6", feed, wire.text("audit"), b"\0\0")  # Hold
    ask(34, committed, b"\0\0", feed, b"\0", piece(600))  # CommitWithWrites
    ask(35, b"\5", feed, staging, b"\0", piece(100))  # Stage
    return server


def check_table_server(browser: Browser, binary: str, directory: Path) -> None:
    """Its page shows an alarm, a commit and rates."""
    path = directory / "socket"
    tls = f"--tls-cert={CERTIFICATES}/expired.pem", f"--tls-key={CERTIFICATES}/key.pem"
    with kit.TableServer(binary, directory / "tables", "--dev", f"--unix={path}", *tls).start("--admin=127.0.0.1:0") as server:
        subprocess.run([binary, "tables", "put", "t", "k", "v", f"--addr=unix:{path}"], capture_output=True, check=True)
        browser.call("POST", "/url", {"url": f"http://{server.ports['admin']}/"})
        wait_for("the commit on the page", lambda: "commit\t0/s\t–\t1" in browser.run("return document.body.innerText"))
        assert "expired" in browser.run("return document.getElementById('alarms').innerText")
    print("ok      a table server")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seriatim", required=True, help="the program")
    binary = str(Path(parser.parse_args().seriatim).resolve())
    cases = {"panicked": panic, "certificate_expired": certificate, "no_quorum": lost_quorum, "disk_full": full_disk}
    cases["disk_stalled"] = hung_disk
    cases["store_not_cleaned"] = uncleaned_store
    cases["tail_half_full"] = lagging_store
    if os.geteuid() != 0:
        parser.error("run this as root, because the case of a full disk mounts a file system")
    failed = 0
    with chromium() as browser:
        for alarm, start in cases.items():
            with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
                try:
                    expect(browser, stack.enter_context(start(binary, Path(directory), stack)), alarm)
                except (AssertionError, RuntimeError, TimeoutError) as error:
                    failed += 1
                    print(f"FAILED  {alarm}: {error}")
        with tempfile.TemporaryDirectory() as directory:
            check_table_server(browser, binary, Path(directory))
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
