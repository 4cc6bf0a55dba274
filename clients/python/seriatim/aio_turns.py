"""Limits the begins that the tasks of an event loop have in flight on one connection.

Each begin gets a snapshot that lists all open transactions. If thousands of tasks began at once, decoding those lists would
block the loop until their calls time out. Tasks that wait here let the earlier transactions commit first.
"""

import asyncio
from collections import deque

from .errors import Late

BEGINS_MAX = 128


class BeginTurns:
    """The begins in flight, and the tasks that wait for a turn, oldest first."""

    def __init__(self) -> None:
        self._taken = 0
        self._waiting: deque[asyncio.Future[None]] = deque()

    def try_take(self) -> bool:
        """Takes a turn if one is free. Every turn has to be given back."""
        if self._taken >= BEGINS_MAX:
            return False
        self._taken += 1
        return True

    async def wait(self, seconds: float) -> None:
        """Takes the next turn that is given back. Raises `Late`, without a turn, if that takes longer."""
        turn = asyncio.get_running_loop().create_future()
        self._waiting.append(turn)
        try:
            await asyncio.wait([turn], timeout=seconds)
        except BaseException:
            if not turn.cancel():
                self.give_back()
            raise
        if turn.cancel():
            raise Late(sent=False)

    def give_back(self) -> None:
        """Passes a turn on to the oldest task that still waits, or frees the turn."""
        while self._waiting:
            turn = self._waiting.popleft()
            if not turn.done() and not turn.get_loop().is_closed():
                turn.set_result(None)
                return
        self._taken -= 1
