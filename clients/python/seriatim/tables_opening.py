"""Opens the blocking client of a table server."""

from collections.abc import Sequence

from .table_run import OnAttempt
from .tables import Tables
from .tls import Tls


def open_tables(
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
    on_attempt: OnAttempt | None = None,
) -> Tables:
    """Connects to a table server, or to one of several of the same database.

    `label` names this client's transactions in conflicts and in the feed. `token` is the secret that the server requires.
    `store` is the expected sequencer ID.

    `tls` is an `ssl.SSLContext`, True for the system's certificates, or the path of a CA file, in which `~` is expanded. The
    file is in PEM or DER format, and has at most 4 MiB.
    Without `tls`, the token goes only to loopback addresses and Unix sockets, unless `trust_network` is true.

    Each read or commit has `timeout` seconds, by default 10, including reconnects. Without a `timeout`, this call gives up
    after 1 s if nothing listens. If a server owes a reply and answers not even a ping for `reply_timeout` seconds, the client
    connects again. With several addresses, it pings after `silence_timeout` seconds, and moves on after twice that time.

    `on_attempt` is called with an `Attempt` after each attempt of a transaction, in the caller's thread.
    """
    db = Tables(
        address,
        label=label,
        timeout=timeout,
        reply_timeout=reply_timeout,
        silence_timeout=silence_timeout,
        store=store,
        token=token,
        tls=tls,
        trust_network=trust_network,
        on_attempt=on_attempt,
    )
    if error := db._greet():
        raise error from None
    return db
