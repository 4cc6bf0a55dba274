"""Whose turn it is, when to pause, and what each candidate said: "Finding a server" in PROTOCOL.md, without sockets."""

import copy
import errno
import os
import socket
import ssl
import time
from collections.abc import Callable
from typing import NamedTuple

from .address import Candidate, Name, redirect
from .errors import Interrupted, Late, SeriatimError, ServerError, Unavailable, Untrusted
from .session import jitter

_LEARNED_MAX = 8
_TURN_SECONDS = 1.0
_PAUSE_SECONDS_MIN = 0.01
_PAUSE_SECONDS_MAX = 0.5
_FRESH_ANSWER_SECONDS = 1.0
"""How long a refused call waits for a new lookup: the name may have moved away from the server that refuses."""
_NEVER_SECONDS = 1e9
"""Finite, because to a link an infinite deadline means that the server owes no reply."""
_MISSING = (errno.ECONNREFUSED, errno.ENOENT, errno.EADDRNOTAVAIL, errno.ENETUNREACH, errno.EAFNOSUPPORT)


class _Said(NamedTuple):
    """The result of a candidate's last turn."""

    at: float
    text: str
    missing: bool = False
    """Nothing listens there."""
    refusal: SeriatimError | None = None


_NOTHING = _Said(0.0, "no answer yet")


def _said(why: BaseException, greeted: bool, tables: bool) -> _Said:
    now = time.monotonic()
    if isinstance(why, ssl.SSLCertVerificationError):
        return _Said(now, why.verify_message, refusal=Untrusted())
    if isinstance(why, SeriatimError):
        passes = greeted or isinstance(why, Unavailable) or isinstance(why, ServerError) and why.passes
        return _Said(
            now, "no answer in time" if isinstance(why, Late) else str(why), refusal=None if passes else copy.copy(why)
        )
    if isinstance(why, OSError) and why.errno is not None and why.errno in _MISSING and not isinstance(why, ssl.SSLError):
        command = "seriatim tables serve" if tables else "seriatim serve"
        return _Said(now, f"{os.strerror(why.errno)} (check the address, or start a server with `{command}`)", True)
    return _Said(now, str(why) or type(why).__name__)


def _said_of_lookup(name: Name) -> _Said:
    why = name.failure
    if isinstance(why, socket.gaierror):
        return _Said(name.looked_at, f"{why.strerror} (check the host name)", why.errno != socket.EAI_AGAIN)
    return _Said(0.0, "the lookup has no answer yet" if why is None else f"the lookup failed: {why!r}")


class Route:
    """Only the keeper changes it. Callers read it without a lock, for their errors."""

    def __init__(self, given: list[str], silence_timeout: float, reply_timeout: float, tables: bool = False) -> None:
        self._tables = tables
        self.request_timeout = _NEVER_SECONDS if tables else reply_timeout
        """The wait for one reply that ends a connection. A table server may take any time, if it answers pings."""
        self._names = [Name(text) for text in dict.fromkeys(given)]
        self._given = len(self._names)
        self._silence_timeout, self.reply_timeout = silence_timeout, reply_timeout
        self._said: dict[Candidate, _Said] = {}
        self._current: Candidate | None = None
        """It has answered a hello, and has not failed since."""
        self._leader = ""
        """The address in the last redirect, whose candidates go first."""
        self._left: Candidate | None = None
        """The last one that failed in service, which goes last."""
        self._cut: Candidate | None = None
        """Its working connection was merely cut, so it is probably still the leader, and goes before all."""
        self._tried: set[Candidate] = set()
        self._followed: set[str] = set()
        self._ran_out = False
        self._start_afresh()

    def _start_afresh(self) -> None:
        self._in_round = False
        self._redirects = 0
        self._pause = _PAUSE_SECONDS_MIN
        self._turn = min(_TURN_SECONDS, self._silence_timeout, self.reply_timeout)
        self.resume_at = 0.0

    def __str__(self) -> str:
        return ", ".join(name.text for name in self._names)

    def for_child(self) -> Route:
        """The same names and answers, without the lookups that run: their threads stay in the parent."""
        child = Route([name.text for name in self._names], self._silence_timeout, self.reply_timeout, self._tables)
        child._given, child._current = self._given, self._current
        answers = {name.text: name.candidates for name in self._names}
        for name in child._names:
            name.candidates = answers.get(name.text, name.candidates)
        return child

    def _candidates(self) -> list[Candidate]:
        return [candidate for name in self._names for candidate in name.candidates]

    def _has_choice(self) -> bool:
        return len(self._names) > 1 or len(self._candidates()) > 1

    def silence(self) -> float | None:
        """The silence timeout of a new connection. With one candidate there is nowhere else to go."""
        silence = self._silence_timeout if self._has_choice() else None
        # The silence and the ping after it together take at most the reply timeout.
        return min(silence or _NEVER_SECONDS, self.reply_timeout / 2) if self._tables else silence

    def turn_seconds(self) -> float:
        alone = not any(name.looking for name in self._names) and not self._has_choice()
        return self.reply_timeout if alone else self._turn

    def next(self, answered: Callable[[], None]) -> Candidate | None:
        """The candidate whose turn it is, or None until `resume_at`. A lookup that ends calls `answered`."""
        if self._current is not None:
            return self._current
        if time.monotonic() < self.resume_at and (self._in_round or all(each in self._said for each in self._candidates())):
            return None
        if not self._in_round:
            self._start_round(answered)
        for name in self._names:
            if not name.looked_at and name.text == self._leader:
                name.look_up(answered)
        waiting = [each for each in self._candidates() if each not in self._tried]
        if waiting:
            return min(waiting, key=lambda each: (each != self._cut, each.name != self._leader, each == self._left))
        self._in_round = False
        if self._ran_out:
            self._turn = min(2 * self._turn, self.reply_timeout)
        self._back_off()
        return None

    def _start_round(self, answered: Callable[[], None]) -> None:
        self._in_round, self._ran_out, self.resume_at = True, False, 0.0
        self._tried, self._followed = set(), set()
        self._said = {each: self._said[each] for each in self._candidates() if each in self._said}
        for name in self._names:
            name.look_up(answered)

    def _back_off(self) -> None:
        self.resume_at = time.monotonic() + self._pause / 2 + jitter(self._pause / 2)
        self._pause = min(2 * self._pause, _PAUSE_SECONDS_MAX)

    def greeted(self, candidate: Candidate) -> None:
        self._current, self._said[candidate] = candidate, _Said(time.monotonic(), "answered the hello")

    def lost(self, candidate: Candidate, why: BaseException, served: bool) -> None:
        """A connection has ended. `served`: it carried the reply to a request other than a hello or a ping."""
        if candidate == self._current:  # Otherwise another connection has reported this.
            if served:
                self._start_afresh()
            if not isinstance(why, Interrupted):
                self._left = candidate
                self.failed(candidate, why, greeted=True)
                if served and not isinstance(why, (TimeoutError, ServerError)):
                    self._cut = candidate

    def failed(self, candidate: Candidate, why: BaseException, greeted: bool = False) -> None:
        self._current, self._cut, self._said[candidate] = None, None, _said(why, greeted, self._tables)
        self._tried.add(candidate)
        self._ran_out |= isinstance(why, TimeoutError) and not greeted
        leader = redirect(why.text) if isinstance(why, ServerError) and why.name == "NotLeader" else None
        if leader is None:
            self._redirects = 0
            if greeted:
                self._leader = ""
        else:
            self._follow(leader)

    def _follow(self, leader: Name) -> None:
        self._leader = leader.text
        if all(name.text != leader.text for name in self._names):
            self._names = self._names[: self._given] + [*self._names[self._given :], leader][-_LEARNED_MAX:]
        if leader.text not in self._followed:  # Once a round, or members that name each other would starve the rest.
            self._followed.add(leader.text)
            self._tried = {each for each in self._tried if each.name != leader.text}
        self._redirects += 1
        if self._redirects >= 2:
            self._redirects = 0
            self._back_off()

    def error(self, start: float, *, late: bool, new: bool, impatient: bool) -> SeriatimError | None:
        """The error of a call that has waited for a connection since `start`, or None if it must wait on.

        `late`: its deadline has passed. `new`: no server has ever answered a hello. `impatient`: a new client may give up.
        """
        results: list[tuple[str, _Said]] = []
        refused = True
        for name in self._names:
            candidates = name.candidates
            refused &= bool(candidates) and (name.looked_at >= start or time.monotonic() - start >= _FRESH_ANSWER_SECONDS)
            if not candidates:
                results.append((name.text, _said_of_lookup(name)))
            for each in candidates:
                said = self._said.get(each, _NOTHING)
                refused &= said.at >= start and (said.refusal is not None or said.missing and each.target[0] == "::1")
                results.append((str(each), said))
        refusal = next((said.refusal for _, said in results if said.refusal is not None), None)
        gives_up = new and impatient and all(said.at >= start and (said.missing or said.refusal) for _, said in results)
        error: SeriatimError
        if refusal is not None and (refused or gives_up or late and new):
            error, advice = copy.copy(refusal), ""
        elif late:
            error, advice = Late(sent=False), "; the deadline has passed"
        elif gives_up:
            error, advice = Unavailable(), "; pass timeout=SECONDS to wait for a server that is starting"
        else:
            return None
        listed = "; ".join(f"{who}: {said.text}" for who, said in results)
        error.args = (f"cannot connect to {listed}{advice}",)
        return error
