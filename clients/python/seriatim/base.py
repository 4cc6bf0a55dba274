"""The common part of the blocking and the asyncio client: settings, state for each process, and deadlines."""

import copy
import functools
import math
import ssl
import time
import weakref
from collections.abc import Callable, Sequence
from typing import Any

from . import arguments
from .address import parse
from .errors import WrongType, closed
from .fork import process
from .hot_keys import HotKeys
from .keeper import Keeper
from .route import Route
from .session import Ask, Session
from .stores import Stores
from .tls import Tls, context

_DEFAULT_TIMEOUT = 10.0
MISSING_SERVER_SECONDS = 1.0
"""How long a client that has never reached a server retries while nothing listens, unless it was given a timeout."""


class BaseClient[K: Keeper]:
    _KEEPER: type[K]
    _TABLES = False
    """Whether its servers are table servers."""
    _on_attempt: Callable[[Any], object] | None = None
    """The callback of a client of tables."""
    _workers_are_stopped = False
    _stands_in_for: object = None

    def __init__(
        self,
        address: str | Sequence[str],
        *,
        label: str = "",
        timeout: float | None = None,
        reply_timeout: float = 5.0,
        silence_timeout: float = 1.0,
        store: bytes | None = None,
        token: str | None = None,
        tls: Tls = None,
        trust_network: bool = False,
    ) -> None:
        self._addresses = parse(address)
        self._timeout = None if timeout is None else arguments.seconds("timeout", timeout)
        self._reply_timeout = arguments.positive_seconds("reply_timeout", reply_timeout)
        if silence_timeout is None or silence_timeout == 0 and len(self._addresses) == 1:
            silence_timeout = math.inf  # Programs turn the check off this way.
        self._silence_timeout = arguments.positive_seconds("silence_timeout", silence_timeout)
        self._tls, self._tls_argument = context(tls), tls
        self._trusts_network = arguments.flag("trust_network", trust_network)
        self._closed = False
        self._hot_keys: HotKeys = {}
        self._stores = Stores()
        gives_up_within = self._silence_timeout + self._reply_timeout
        session = Session(
            arguments.label(label), arguments.store_id(store), arguments.token(token), self._TABLES, gives_up_within
        )
        self._first_session = session
        route = Route(self._addresses, self._silence_timeout, self._reply_timeout, self._TABLES)
        # The entries of ancestors stay untouched, so that a child runs none of their finalizers.
        self._processes = {session.process: self._new_keeper(session, route)}

    def __repr__(self) -> str:
        return f"<{type(self).__module__}.{type(self).__name__} {self._keeper().route}{' (closed)' if self._closed else ''}>"

    def __reduce__(self) -> tuple[Any, ...]:
        """A copy has the same settings, and its own session and connection."""
        if isinstance(self._tls_argument, ssl.SSLContext):
            raise WrongType("cannot pickle a client with an ssl.SSLContext: pass the path of the CA file as tls")
        create = functools.partial(type(self), **self._settings(), tls=self._tls_argument)
        return create, (self._addresses,), {"_stores": copy.deepcopy(self._stores), "_on_attempt": self._on_attempt}

    def _stand_in[C: BaseClient[Any]](self, kind: type[C]) -> C:
        """A client with the same settings, for a worker's requests that this client cannot make. It connects when it is used."""
        client = kind(self._addresses, **self._settings(), tls=self._tls)
        client._on_attempt, client._stands_in_for = self._on_attempt, self
        return client

    def _settings(self) -> dict[str, Any]:
        session = self._session
        return {
            "label": session._label,
            "timeout": self._timeout,
            "reply_timeout": self._reply_timeout,
            "silence_timeout": self._silence_timeout,
            "store": session._store,
            "token": session._token,
            "trust_network": self._trusts_network,
        }

    def _new_keeper(self, session: Session, route: Route) -> K:
        return self._KEEPER(session, route, self._tls, self._trusts_network, weakref.ref(self))

    def _keeper(self) -> K:
        """The session and the connections of this process."""
        keeper = self._processes.get(process())
        if keeper is None:
            parent = list(self._processes.values())[-1]
            keeper = self._new_keeper(parent.session.for_child(), parent.route.for_child())
            keeper = self._processes.setdefault(keeper.session.process, keeper)
        return keeper

    @property
    def _session(self) -> Session:
        return self._keeper().session

    def _post(self, ask: Ask) -> None:
        """Sends a request if there is a connection, and does not wait for the reply."""
        raise NotImplementedError

    def _deadline(self, start: float, timeout: float | None) -> float:
        if timeout is not None:
            return start + arguments.seconds("timeout", timeout)
        return start + (_DEFAULT_TIMEOUT if self._timeout is None else self._timeout)

    def _check_open(self, keeper: Keeper) -> None:
        keeper.session.check_process()
        if self._closed:
            keeper.close()
            raise closed()

    def _check_route(self, keeper: Keeper, start: float, timeout: float | None) -> None:
        """Raises if a call that began at `start` must not wait any longer for a connection."""
        now = time.monotonic()
        impatient = timeout is None and self._timeout is None and now - start >= MISSING_SERVER_SECONDS
        late, new = now >= self._deadline(start, timeout), not keeper.session.reached_server
        error = keeper.route.error(start, late=late, new=new, impatient=impatient)
        if error is not None:
            raise error
