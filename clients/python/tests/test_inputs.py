"""Wrong arguments, wrong addresses, and files as editors save them."""

import asyncio
import ctypes
import inspect
import math
import os
import socket
import ssl
import tempfile
import traceback
import unittest
from array import array
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Any
from unittest import mock

import seriatim
from seriatim import InvalidArgument, WrongType, aio, tls
from seriatim.messages import Op
from seriatim.wire import u64

from .fixtures import WithServer, commit_blocking, commit_in_a_task
from .server import CA_FILE, CERTIFICATES, Server, refusing


class Arguments(WithServer):
    def test_keys_must_be_text_or_bytes(self) -> None:
        with self.client.transaction() as tx:
            for use in (tx.write, tx.read, tx.mark, seriatim.change_id):
                for key in (7, 0, True, None, 1.5, [1, 2], ("a",), []):
                    self.assertRaisesRegex(WrongType, "a key must be str or bytes", use, key)
        self.assertEqual(len({seriatim.change_id(key) for key in ("7", b"7", bytearray(b"7"), memoryview(b"7"))}), 1)

    def test_unambiguous_argument_types_are_accepted(self) -> None:
        self.assertEqual(seriatim.change_id(array("B", b"key")), seriatim.change_id("key"))
        self.assertRaises(WrongType, seriatim.change_id, ctypes.c_int(7))
        for off in (None, 0):
            client = self.connect(silence_timeout=off)
        committed = client.run(lambda tx: tx.write_pointer)
        with client.transaction() as other, client.transaction(deferred=True) as tx:
            self.assertTrue(tx.is_visible(Decimal(committed)))
            self.assertFalse(tx.is_visible(Decimal(other.id)))
            self.assertRaises(WrongType, tx.is_visible, Decimal("1.5"))
            tx.record({"store": array("B", b"writes")})
        client.batch_applied(tx.write_pointer)

    def test_wrong_arguments_do_not_cost_the_connection(self) -> None:
        client = self.connect(label="x" * 20_000)
        link = client._keeper().link
        with client.transaction() as tx:
            cases: list[tuple[Any, list[Any], list[Any]]] = [
                (client.timestamps, ["1", 1.0, True, None], [-1]),
                (client.invalidate, ["1", 1e18, True, tx], [-1, 2**64]),
                (client.register_store, [b"a", 1], ["", "ä" * 33, "\udc80"]),
                (client.lease_batches, ["bern", b"bern", [1], None], [[""], ["a"] * 5000]),
                (lambda value: client.lease_batches(["a"], count=value), [1.5], [2**32]),
                (lambda value: client.lease_batches(["a"], seconds=value), ["1"], [-1, math.inf]),
                (partial(client.batch_applied, 1), [0, "0", b"\0"], [[64], [-1]]),
                (partial(client.store_cleaned, "a"), [client.clean_bound()], [-1]),
                (lambda value: client.ping(timeout=value), ["1", True], [math.nan]),
                (lambda value: client.transaction(timeout=value), ["1"], [-1, math.inf, 10**400]),
                (lambda value: client.transaction(label=value), [1, b"a"], []),
                (lambda value: client.transaction(deferred=value), ["no", 2], []),
                (lambda value: client.run(id, retries=value), ["1", None], []),
                (tx.record, [[], {"a": "text"}, {"a": 7}, {1: b""}], [{"": b""}]),
                (tx.on_rollback, [None], []),
                (tx.is_visible, [1e18, "1", None], []),
                (tx.snapshot.is_visible, [1e18], []),
                (seriatim.Client, [None, 7600, b"a:1", ("a", 1)], ["", "a", "a:65536", "a..b:1", "tcp://a:1"]),
                (lambda value: aio.Client("a:1", store=value), ["name"], [b"short"]),
                (lambda value: aio.Client("a:1", tls=value), [1], []),
            ]
            for use, types, values in cases:
                for kind, value in [(WrongType, value) for value in types] + [(InvalidArgument, value) for value in values]:
                    with self.subTest(use=use, value=value):
                        self.assertRaises(kind, use, value)
            for count in (2**32 - 1, 2**32, 2**70):
                self.assertRaises(seriatim.BeginRefused, client.timestamps, count)
            self.assertRaises(seriatim.BeginRefused, client.transaction(timeout=1e15).__enter__)
            client.ping(timeout=math.inf)
            tx.commit()  # After a failed record, the end of the block would not.
        self.assertIsNone(link.lost)

    def test_options_are_explicit_and_equal_in_both_clients(self) -> None:
        def options(function: Any) -> list[inspect.Parameter]:
            parameters = inspect.signature(function).parameters.values()
            return [one for one in parameters if one.kind >= one.KEYWORD_ONLY and one.name != "retries"]

        for module in (seriatim, aio):
            self.assertEqual(options(module.connect), options(seriatim.Client.__init__))
            for method in (module.Client.run, module.Client.transactional):
                self.assertEqual(options(method), options(seriatim.Client.transaction))

    def test_request_larger_than_the_socket_buffer(self) -> None:
        self.client._keeper().link._socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 16)
        self.assertEqual(len(self.client._run(self.client._session.ask(Op.STATUS, u64(1) * 200_000)).rest()), 200_000)


class Addresses(WithServer):
    durable = True

    def test_missing_server_fails_fast_and_briefly(self) -> None:
        with refusing() as address, mock.patch("seriatim.base.MISSING_SERVER_SECONDS", 0):
            for connect in (seriatim.connect, lambda to: asyncio.run(aio.connect(to).__aenter__())):
                for to in (address, f"{self.server._directory.name}/missing"):
                    try:
                        connect(to)
                        self.fail("connected")
                    except seriatim.Unavailable as error:
                        self.assertRegex(str(error), f"cannot connect to {to}.*seriatim serve.*pass timeout")
                        self.assertEqual(traceback.format_exc().count(f"{os.path.dirname(seriatim.__file__)}/"), 1)

    def test_known_server_or_explicit_timeout_is_waited_for(self) -> None:
        address = self.server.address
        for call in (self.client.ping, lambda: self.connect(timeout=30), lambda: commit_in_a_task(address, timeout=30)):
            self.server.kill()
            pauses = iter([list, list, self.server.start])  # The server starts during the third pause.
            with mock.patch("seriatim.route.jitter", lambda _, pauses=pauses: next(pauses, list)() or 0):
                with mock.patch("seriatim.base.MISSING_SERVER_SECONDS", 0):
                    call()

    def test_unix_socket_in_the_home_directory(self) -> None:
        with tempfile.TemporaryDirectory() as home, mock.patch.dict(os.environ, HOME=home):
            self.addCleanup(Server("--dev", "--unix", f"{home}/socket").close)
            self.assertEqual([commit("~/socket") for commit in (commit_blocking, commit_in_a_task)], [1, 2])


class Texts(unittest.TestCase):
    def test_token_is_cleaned_and_never_shown(self) -> None:
        secret = "s3cret"
        for token in (f"\ufeff{secret}\r\n", f"\xef\xbb\xbf{secret}\n"):
            client = seriatim.Client("a:1", token=token)
            self.assertEqual(client._session._token, secret)
            self.assertNotIn(secret, f"{client!r} {vars(client)} {client._session.hello()}")
        tokens = f"{secret}\nmore", f"{secret}\0", f"{secret}\udc80", secret * 9000, secret.encode()
        for address, token in [("a:1", token) for token in tokens] + [(f"me:{secret}@a:1", None)]:
            with self.assertRaises((WrongType, InvalidArgument)) as caught:
                seriatim.Client(address, token=token)
            self.assertNotIn(secret, repr((caught.exception, caught.exception.__context__)))

    def test_text_from_others_is_escaped_in_errors(self) -> None:
        text = "a\n\x1b[31m\u202e:1"
        redirect, route = seriatim.ServerError(11, True, 0, 0, text), seriatim.route.Route(["127.0.0.1:1"], 1, 1)
        route.failed(route.next(list), redirect)
        for shown in (
            seriatim.Conflict(1, 1, None, text),
            redirect,
            route,
            route.error(0, late=True, new=True, impatient=False),
        ):
            self.assertTrue(str(shown).isprintable(), shown)

    def load(self, content: bytes, size: int = 0) -> int:
        with tempfile.TemporaryDirectory() as home, mock.patch.dict(os.environ, HOME=home):
            Path(home, "ca").write_bytes(content)
            os.truncate(Path(home, "ca"), size or len(content))
            return tls.context("~/ca").cert_store_stats()["x509"]

    def test_ca_file_loads_whole(self) -> None:
        first, second = CA_FILE.read_text(), (CERTIFICATES / "second.pem").read_text()
        for encoding in ("utf-8", "utf-8-sig", "latin-1"):
            for newline in ("\n", "\r\n"):
                self.assertEqual(self.load(f"{first}# Zürich\n{second}".replace("\n", newline).encode(encoding)), 2)
        self.assertEqual(self.load(ssl.PEM_cert_to_DER_cert(first)), 1)

    def test_wrong_ca_file_is_explained_and_not_shown(self) -> None:
        key = (CERTIFICATES / "key.pem").read_text()
        for reason, load in (
            ("private key", lambda: self.load(key.replace("\n", "").encode())),
            ("not its content", lambda: tls.context(key)),
            ("larger than 4 MiB", lambda: self.load(b"", 2 << 30)),
            ("no valid certificate", lambda: self.load(b"")),
            ("no valid certificate", lambda: self.load(b"text")),
            ("truncated", lambda: self.load(CA_FILE.read_bytes()[:200])),
            ("truncated", lambda: self.load(CA_FILE.read_bytes() + CA_FILE.read_bytes()[:200])),
            ("line breaks", lambda: self.load(CA_FILE.read_bytes().replace(b"\n", b""))),
            ("is UTF-16: save it as UTF-8", lambda: self.load(CA_FILE.read_text().encode("utf-16"))),
            ("No such file", lambda: tls.context(CERTIFICATES / "missing")),
        ):
            with self.assertRaisesRegex(InvalidArgument, reason) as caught:
                load()
            self.assertNotIn(key.splitlines()[1], str(caught.exception))
