"""Address forms, and the order of turns. No test here opens a socket."""

import errno
import ssl
import time
import unittest

import seriatim
from seriatim.address import Name, parse
from seriatim.errors import Late
from seriatim.route import Route

A, B, C = (f"127.0.0.1:{port}" for port in (1, 2, 3))


def not_leader(leader: str) -> seriatim.ServerError:
    return seriatim.ServerError(11, True, 0, 0, leader)


def turn(route: Route, why: BaseException) -> str | None:
    """The address whose turn fails, or None for a pause, which is skipped."""
    candidate = route.next(list)
    if candidate is None:
        route.resume_at = 0
        return None
    route.failed(candidate, why)
    return candidate.name


class Addresses(unittest.TestCase):
    def test_forms_of_the_protocol_are_accepted(self) -> None:
        forms = ["my_db-1.test.:1", "10.0.0.1:65535", "[::1]:1", "[fe80::1%eth0]:1", "unix:socket", "unix:~/s", "./s"]
        self.assertEqual(parse(" , ".join(forms)), forms)
        self.assertEqual([Name(text).candidates[0].target for text in ("unix:/a", "/a")], ["/a", "/a"])

    def test_forms_of_earlier_releases_are_accepted(self) -> None:
        forms = ["::1:1", "[a]:1", "[10.0.0.1]:1", "zürich:1"]
        self.assertEqual(parse(forms), forms)
        self.assertEqual(Name("::1:1").candidates[0].target, ("::1", 1))

    def test_other_forms_are_invalid(self) -> None:
        for text in ("a..b:1", "a b:1", "a:", ":1", "unix:", "unix://a", "a" * 64 + ":1"):
            with self.subTest(text):
                self.assertRaises(seriatim.InvalidArgument, parse, text)


class Turns(unittest.TestCase):
    def test_route_keeps_given_addresses_and_recent_leaders(self) -> None:
        route, leaders = Route([A, B], 1, 5), [f"127.0.0.1:{port}" for port in range(10, 30)]
        for leader in leaders:
            turn(route, not_leader(leader))
            route.resume_at = 0
            self.assertEqual(route.next(list).name, leader)
        self.assertEqual(str(route), ", ".join([A, B, *leaders[-8:]]))

    def test_members_that_name_each_other_starve_nobody(self) -> None:
        route = Route([A, B, C], 1, 5)
        turns = [turn(route, not_leader(leader)) for leader in (B, A, "", B, A)]
        self.assertEqual(turns, [A, B, None, A, C])

    def test_limit_of_a_turn_doubles_up_to_the_reply_timeout(self) -> None:
        route, limits = Route([A, B], 1, 5), []
        for why in (ConnectionResetError(), *[Late(sent=False)] * 4):
            self.assertEqual([turn(route, why) for _ in range(3)], [A, B, None])
            limits.append(route.turn_seconds())
        self.assertEqual(limits, [1, 2, 4, 5, 5])

    def test_refusal_is_final_only_from_all_and_for_this_call(self) -> None:
        def error(start: float) -> seriatim.SeriatimError | None:
            return route.error(start, late=False, new=False, impatient=False)

        expired = ssl.SSLCertVerificationError()
        expired.verify_message = "expired"
        route, start = Route(["[::1]:1", A, B], 1, 5), time.monotonic()
        for why in (OSError(errno.ECONNREFUSED, ""), expired, expired):
            self.assertIsNone(error(start))
            turn(route, why)
        self.assertIsInstance(error(start), seriatim.Untrusted)
        self.assertIsNone(error(time.monotonic() + 0.1))
