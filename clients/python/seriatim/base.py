"""The common part of the blocking and the asyncio client: settings, state for each process, and connection errors."""

from __future__ import annotations

import copy
import errno
import functools
import logging
import math
import os
import socket
import ssl
import time
from collections.abc import Sequence
from typing import Any, Generic, Optional, TypeVar, Union

from . import arguments
from .errors import Lost, SeriatimError, ServerError, Unavailable, Untrusted, WrongType
from .fork import process
from .hot_keys import HotKeys
from .route import Route
from .session import Session
from .stores import Stores
from .tls import Tls, context

C = TypeVar("C")
log = logging.getLogger("seriatim")

_DEFAULT_TIMEOUT = 10.0
MISSING_SERVER_SECONDS = 1.0
"""How long a client that has never reached a server retries while nothing listens, unless it was given a timeout."""
_MISSING = (errno.ECONNREFUSED, errno.ENOENT, errno.EADDRNOTAVAIL, errno.ENETUNREACH)


class BaseClient(Generic[C]):
    """`C` holds the connections of one process."""

    def __init__(
        self,
        address: Union[str, Sequence[str]],
        *,
        label: str = "",
        timeout: Optional[float] = None,
        reply_timeout: float = 5.0,
        silence_timeout: float = 1.0,
        store: Optional[bytes] = None,
        token: Optional[str] = None,
        tls: Tls = None,
    ) -> None:
        self._route = Route(address)
        self._timeout = None if timeout is None else arguments.seconds("timeout", timeout)
        self._reply_timeout = arguments.positive_seconds("reply_timeout", reply_timeout)
        if silence_timeout is None or silence_timeout == 0 and not self._route.has_others:
            silence_timeout = math.inf  # Programs turn the check off this way.
        self._silence_timeout = arguments.positive_seconds("silence_timeout", silence_timeout)
        self._tls, self._tls_argument = context(tls), tls
        self._missing: set[str] = set()
        self._closed = False
        self._hot_keys: HotKeys = {}
        self._stores = Stores()
        session = Session(arguments.label(label), arguments.store_id(store), arguments.token(token))
        self._first_session = session
        # The entries of ancestors stay untouched, so that a child runs none of their finalizers.
        self._processes = {session.process: (session, self._new_connections())}

    def __repr__(self) -> str:
        return f"<{type(self).__module__}.{type(self).__name__} {self._route}{' (closed)' if self._closed else ''}>"

    def __reduce__(self) -> tuple[Any, ...]:
        """A copy has the same settings, and its own session and connection."""
        if isinstance(self._tls_argument, ssl.SSLContext):
            raise WrongType("cannot pickle a client with an ssl.SSLContext: pass the path of the CA file as tls")
        session = self._session
        create = functools.partial(
            type(self),
            label=session._label,
            timeout=self._timeout,
            reply_timeout=self._reply_timeout,
            silence_timeout=self._silence_timeout,
            store=session._store,
            token=session._token,
            tls=self._tls_argument,
        )
        return create, (self._route.given,), {"_stores": copy.deepcopy(self._stores)}

    def _new_connections(self) -> C:
        raise NotImplementedError

    def _local(self) -> tuple[Session, C]:
        """The session and the connections of this process."""
        local = self._processes.get(process())
        if local is None:
            session = list(self._processes.values())[-1][0].for_child()
            local = self._processes.setdefault(session.process, (session, self._new_connections()))
        return local

    @property
    def _session(self) -> Session:
        return self._local()[0]

    def _deadline(self, start: float, timeout: Optional[float]) -> float:
        if timeout is not None:
            return start + arguments.seconds("timeout", timeout)
        return start + (_DEFAULT_TIMEOUT if self._timeout is None else self._timeout)

    def _connect_limits(self) -> tuple[float, Optional[float]]:
        """Seconds for one attempt to connect, and the silence timeout of the connection."""
        if self._route.has_others:
            return min(self._silence_timeout, self._reply_timeout), self._silence_timeout
        return self._reply_timeout, None

    def _connect_error(self, address: str, error: Union[OSError, SeriatimError]) -> SeriatimError:
        """The error for a failed attempt to connect. If another attempt may help, the route moves to the next server."""
        if isinstance(error, ssl.SSLCertVerificationError):
            return Untrusted(f"{address}: {error.verify_message}")
        reason, missing = str(error), False
        if isinstance(error, SeriatimError):
            if not (isinstance(error, Unavailable) or isinstance(error, ServerError) and error.passes):
                return error
        elif isinstance(error, socket.gaierror):
            reason, missing = f"{error.strerror} (check the host name)", error.errno != socket.EAI_AGAIN
        elif error.errno is not None and error.errno in _MISSING and not isinstance(error, ssl.SSLError):
            reason, missing = f"{os.strerror(error.errno)} (check the address, or start a server with `seriatim serve`)", True
        (self._missing.add if missing else self._missing.discard)(address)
        self._route.failed(address, error)
        others = f"; the servers are {self._route}" if self._route.has_others else ""
        return Lost(f"cannot connect to {address}: {reason}{others}", sent=False)

    def _fail_if_missing(self, error: SeriatimError, start: float, timeout: Optional[float]) -> None:
        """Gives up early on addresses that look wrong. A server that has answered before is probably restarting."""
        if (
            isinstance(error, Lost)
            and timeout is None
            and self._timeout is None
            and not self._session.reached_server
            and self._missing.issuperset(self._route.given)
            and time.monotonic() - start >= MISSING_SERVER_SECONDS
        ):
            raise Unavailable(f"{error}; pass timeout=SECONDS to wait for a server that is starting")
