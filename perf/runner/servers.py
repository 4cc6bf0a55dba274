"""The servers of the benchmarks on tables, with their rows: behind a table server, or in a Redis or a PostgreSQL alone."""

import base64
import contextlib
import json
import os
import random
import re
import shutil
import signal
import socket
import subprocess
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import kit

import seriatim
from perf.rounds import Figures, cpu_seconds, fail, send_to_family, written_bytes

BALANCE = 1000
CHUNK_ROWS = 1000
COPY_ROWS = 100_000
DUE_MARGIN_SECONDS = 1.3
"""Old versions become due for removal after the snapshot age and this time: a margin for clocks, and the sequencer's sampling."""
HELD_SECONDS = 1.7
"""A table server holds a commit back from its stores until it may overwrite the old values. That takes the snapshot age
of 1 s, a margin of 0.1 s, and up to 0.25 s each for the sequencer's sampling and the server's next round."""
WAKE_SECONDS, WAKES = 0.5, 5
"""A table server that commits this often looks for old versions within these wakes. An idle one looks only every 10 s."""
DEFAULT_AGE_SECONDS = 60
POSTGRES_PROGRAMS = max(Path("/usr/lib/postgresql").glob("*/bin"), default=Path())
"""Debian keeps them outside the PATH. Elsewhere this path is empty, and the PATH is searched."""
RANDOM_TEXT = base64.b64encode(random.randbytes(3 << 20)).decode()
"""The source of values. It is long enough that a store cannot compress repeated parts away."""
UNPRIVILEGED: dict[str, Any] = {"user": 65534, "group": 65534} if os.geteuid() == 0 else {}
"""PostgreSQL refuses to run as root."""

Rows = list[tuple[str, str]]


class Table(NamedTuple):
    """Each value is a balance. With `value_bytes`, a space and random text follow the balance, as in ../clients/go/tables.go."""

    name: str
    key_prefix: str
    rows: int
    value_bytes: int = 0

    def key(self, number: int) -> str:
        return f"{self.key_prefix}{number}"

    def chunks(self, rows: int = CHUNK_ROWS) -> Iterator[list[str]]:
        """All keys."""
        for start in range(0, self.rows, rows):
            yield [self.key(number) for number in range(start, min(start + rows, self.rows))]

    def opening_value(self) -> str:
        if not self.value_bytes:
            return str(BALANCE)
        start = int(random.random() * (len(RANDOM_TEXT) - self.value_bytes))
        return f"{BALANCE} {RANDOM_TEXT[start : start + self.value_bytes]}"[: self.value_bytes]


def sum_of_balances(values: list[Any]) -> int:
    """A value starts with its balance, and an absent row has none.

    >>> sum_of_balances([b"7 text", None, "-2"])
    5
    """
    return sum(int(value.split()[0]) for value in values if value)


ACCOUNTS = Table("accounts", "account:", 100_000)
"""The table of the transfers that every language's program makes."""


class Redis(kit.Store):
    def ask(self, *command: object) -> Any:
        words = [str(word) for word in command]
        request = f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)
        with socket.create_connection((self.host, self.port)) as connection, connection.makefile("rb") as replies:

            def reply() -> Any:
                kind, line = replies.read(1), replies.readline().decode()
                if kind == b"*":
                    return [reply() for _ in range(int(line))]
                if kind not in (b"$", b"+", b":"):
                    raise RuntimeError(f"Redis answers {command[0]} with {line!r}")
                return replies.read(int(line) + 2).decode() if kind == b"$" and int(line) >= 0 else None

            connection.sendall(request.encode())
            return reply()

    def info(self, name: str) -> int:
        """A count that is not listed yet is 0."""
        found = re.search(rf"\n{name}[:=](\d+)", self.ask("INFO", "persistence", "stats", "commandstats"))
        return int(found[1]) if found else 0

    def url(self) -> str:
        return f"redis://{self.address}"

    def finish(self) -> None:
        kit.wait_until("Redis has rewritten its file", lambda: not self.info("aof_rewrite_in_progress"))


class Postgres(kit.Process, kit.Listener):
    """A new server with the default settings, except that `finish` vacuums, since autovacuum would run in another side's turn.

    A server whose turns are long can have autovacuum.
    """

    def __init__(self, directory: Path, has_autovacuum: bool = False) -> None:
        self._autovacuum = "on" if has_autovacuum else "off"
        directory.mkdir()
        os.chown(directory, UNPRIVILEGED.get("user", -1), -1)
        super().__init__(directory / "postgres.log")
        self.address = kit.reserved_address()

    def start(self) -> None:
        options = {"cwd": self.log.parent, **UNPRIVILEGED}
        initdb = "-D data -U bench -A trust -E UTF8 --no-locale --no-sync".split()
        subprocess.run([POSTGRES_PROGRAMS / "initdb", *initdb], check=True, stdout=subprocess.DEVNULL, **options)
        settings = (
            f"-D data -h {self.host} -p {self.port} -c unix_socket_directories= -c autovacuum={self._autovacuum}".split()
        )
        self.spawn(POSTGRES_PROGRAMS / "postgres", *settings, **options).says("ready to accept")

    def __exit__(self, *_: object) -> None:
        if hasattr(self, "process"):
            self.stop(signal.SIGQUIT)  # SIGKILL would leave its children running.

    def ask(self, statement: str, text: str = "") -> str:
        """The statement gets `text` as its standard input."""
        return subprocess.check_output([POSTGRES_PROGRAMS / "psql", "-XAtqc", statement, self.url()], input=text, text=True)

    def url(self) -> str:
        return f"postgres://bench@{self.address}/postgres?sslmode=disable"

    def finish(self) -> None:
        tables = self.ask("SELECT string_agg(relid::regclass::text, ', ') FROM pg_stat_user_tables")
        self.ask(f"VACUUM {tables}")


def started[Store: ("Redis", "Postgres")](stack: contextlib.ExitStack, store: Store) -> Store:
    stack.enter_context(store).start()
    return store


def start_sequencer(stack: contextlib.ExitStack, directory: Path, binary: Path, snapshot_age_secs: int | None) -> kit.Server:
    age = [] if snapshot_age_secs is None else ["--snapshot-age-secs", str(snapshot_age_secs)]
    return stack.enter_context(kit.Server(binary, directory / "sequencer", "--admin", "off", *age).start())


class Servers(ABC):
    """One side of a comparison."""

    kind: str
    """The first argument of the Go program."""
    address: str
    due_seconds = 0.0
    """After a write, the time until the servers may do the last of the work that they have deferred."""
    drain_seconds = 0.0
    """After a write, the time before the servers may be stopped. An earlier stop would change their work."""
    _processes: dict[str, list[kit.Process]]
    """By kind. Each kind calls only the kinds that follow it."""

    def process_ids(self) -> dict[str, list[int]]:
        return {name: [each.process.pid for each in processes] for name, processes in self._processes.items()}

    def table_server(self) -> kit.Process:
        return self._processes["tables"][0]

    def _all_processes(self) -> list[kit.Process]:
        return [process for group in self._processes.values() for process in group]

    def clocks(self) -> Figures:
        """The seconds of CPU time of each kind of server process and of all of them, and the time."""
        for process in self._all_processes():
            process.check_running()  # Its error has the end of the log, which is deleted with the run's directory.
        cpu = {name: cpu_seconds(*processes) for name, processes in self._processes.items()}
        return cpu | {"servers": sum(cpu.values()), "time": time.monotonic()}

    def since(self, start: Figures) -> Figures:
        """How far the `clocks` have advanced."""
        return {name: value - start[name] for name, value in self.clocks().items()}

    def written_bytes(self) -> int:
        return written_bytes(*self._all_processes())

    def idle_processors(self, seconds: float) -> Figures:
        """The share of a processor that each kind of process uses without a load."""
        start = self.clocks()
        time.sleep(seconds)
        idle = self.since(start)
        return {name: used / idle["time"] for name, used in idle.items() if name != "time"}

    def wait_until_idle(self, seconds: float) -> None:
        """Waits until the servers have used less than a tenth of a processor for this long."""
        kit.wait_until("the servers are idle", lambda: self.idle_processors(seconds)["servers"] < 0.1, 600)

    def stop_rewrites(self) -> None:
        """Keeps Redis from rewriting its file. A rewrite is due once the file has doubled, and one short turn would pay for all."""
        for process in self._all_processes():
            if isinstance(process, Redis):
                process.ask("CONFIG", "SET", "auto-aof-rewrite-percentage", 0)

    def pause(self) -> None:
        """Stops all processes, each before those that it calls."""
        for process in self._all_processes():
            send_to_family(process, signal.SIGSTOP)

    def resume(self) -> None:
        for process in reversed(self._all_processes()):
            send_to_family(process, signal.SIGCONT)

    def finish(self, written_at: float) -> None:
        """Waits for the end of all work that the servers have deferred. The last write was at this monotonic time."""
        waited = time.monotonic() - written_at
        time.sleep(max(0, self.due_seconds - waited))
        self._finish_due_work()

    def load(self, table: Table) -> None:
        """Writes every row with its opening balance. Before the first transfer, a further call overwrites every row."""
        for keys in table.chunks():
            self._write(table, [(key, table.opening_value()) for key in keys])

    def write_out(self, table: Table) -> None:
        """Has the servers write the loaded rows of this table to their final files now, rather than minutes later."""
        self._finish_due_work()

    def has_right_sum(self, table: Table) -> bool:
        """Reads every row."""
        return self._sum(table) == table.rows * BALANCE

    @abstractmethod
    def _write(self, table: Table, rows: Rows) -> None: ...

    @abstractmethod
    def _sum(self, table: Table) -> int: ...

    @abstractmethod
    def _finish_due_work(self) -> None: ...


class InRedis(Servers):
    kind = "redis"

    def __init__(self, stack: contextlib.ExitStack, directory: Path) -> None:
        self._store = started(stack, Redis(directory / "store", "always"))
        self.address, self._processes = self._store.address, {"stores": [self._store]}

    def _write(self, table: Table, rows: Rows) -> None:
        self._store.ask("MSET", *(word for row in rows for word in row))
        self._store.ask("ZADD", table.name, *(word for key, _ in rows for word in (0, key)))

    def _sum(self, table: Table) -> int:
        return sum(sum_of_balances(self._store.ask("MGET", *keys)) for keys in table.chunks())

    def commits(self) -> int:
        """A number that grows by one with each transfer."""
        return self._store.info("cmdstat_mset:calls")

    def _finish_due_work(self) -> None:
        self._store.finish()


class InPostgres(Servers):
    kind = "postgres"

    def __init__(self, stack: contextlib.ExitStack, directory: Path, has_autovacuum: bool = False) -> None:
        self._store = started(stack, Postgres(directory / "store", has_autovacuum))
        self.address, self._processes = self._store.url(), {"stores": [self._store]}
        self._tables: set[str] = set()

    def load(self, table: Table) -> None:
        if table.name in self._tables:  # COPY cannot overwrite rows.
            self._store.ask(f"UPDATE {table.name} SET value = value")
            return
        self._tables.add(table.name)
        self._store.ask(f"CREATE TABLE {table.name} (key text PRIMARY KEY, value text NOT NULL) WITH (fillfactor = 90)")
        for keys in table.chunks(COPY_ROWS):
            self._write(table, [(key, table.opening_value()) for key in keys])
        self.analyze()

    def analyze(self) -> None:
        self._store.ask("ANALYZE")

    def write_out(self, table: Table) -> None:
        super().write_out(table)
        self._store.ask("CHECKPOINT")

    def _write(self, table: Table, rows: Rows) -> None:
        self._store.ask(f"COPY {table.name} FROM STDIN", "".join(f"{key}\t{value}\n" for key, value in rows))

    def _sum(self, table: Table) -> int:
        return int(self._store.ask(f"SELECT sum(split_part(value, ' ', 1)::bigint) FROM {table.name}"))

    def _finish_due_work(self) -> None:
        self._store.finish()


class InTables(Servers):
    """A table server with these options."""

    kind = "tables"

    def __init__(self, stack: contextlib.ExitStack, directory: Path, binary: Path, *options: str) -> None:
        self._server = stack.enter_context(kit.TableServer(binary, directory / "tables", *options).start())
        self.address, self._processes = self._server.address, {"tables": [self._server]}
        self._db = stack.enter_context(seriatim.open_tables(self.address, timeout=60))
        self.drain_seconds = HELD_SECONDS

    def _write(self, table: Table, rows: Rows) -> None:
        def put_all(tx: Any) -> None:
            for key, value in rows:
                tx.put(table.name, key, value)

        self._db.run(put_all)

    def _sum(self, table: Table) -> int:
        return sum(sum_of_balances(self._db.get_many(table.name, keys)) for keys in table.chunks())

    def start_again(self, table: Table) -> None:
        """Starts the table server after its end, and waits until it has answered a read of this table."""
        self._server.start()
        # A client that has lost its server makes pauses, which a new client does not.
        with seriatim.open_tables(self.address, timeout=60) as db:
            if db.get(table.name, table.key(0)) is None:
                fail(f"the first row of the table {table.name} is missing")

    def write_out(self, table: Table) -> None:
        self._server.stop()
        self.start_again(table)

    def fill_cache(self, table: Table, rows_max: int) -> None:
        for keys in table._replace(rows=min(table.rows, rows_max)).chunks():
            self._db.get_many(table.name, keys)

    def _finish_due_work(self) -> None:
        def is_idle_although_awake() -> bool:
            start = self.clocks()
            for _ in range(WAKES):
                self.load(Table("wake", "", 1))
                time.sleep(WAKE_SECONDS)
            used = self.since(start)
            return used["servers"] < used["time"] / 10

        kit.wait_until("the old versions are removed", is_idle_although_awake, 600)
        time.sleep(max(0, self.drain_seconds - WAKE_SECONDS))  # The last wake is held back like any other commit.


class Embedded(InTables):
    """A table server with its own sequencer and store. The snapshot age is 1 s."""

    def __init__(self, stack: contextlib.ExitStack, directory: Path, binary: Path) -> None:
        super().__init__(stack, directory, binary, "--snapshot-age-secs", "1")
        self.due_seconds = 1 + DUE_MARGIN_SECONDS


class OnStores(InTables):
    """A table server with a sequencer and these stores. A snapshot age of None leaves the sequencer its default."""

    def __init__(
        self,
        stack: contextlib.ExitStack,
        directory: Path,
        binary: Path,
        stores: Sequence[Redis | Postgres],
        snapshot_age_secs: int | None = 1,
    ) -> None:
        self._stores, self._questions = stores, 0
        self.due_seconds = (DEFAULT_AGE_SECONDS if snapshot_age_secs is None else snapshot_age_secs) + DUE_MARGIN_SECONDS
        self._sequencer = start_sequencer(stack, directory, binary, snapshot_age_secs)
        file = directory / "stores.toml"
        file.write_text("".join(f'store-{number} = "{store.url()}"\n' for number, store in enumerate(stores)))
        super().__init__(stack, directory, binary, "--stores", str(file), "--addr", self._sequencer.address)
        self._processes |= {"sequencer": [self._sequencer], "stores": [*stores]}

    def _feed(self) -> Any:
        command = [self._sequencer.binary, "feed", "ls", "--addr", self._sequencer.address, "-o", "json"]
        return json.loads(subprocess.check_output(command))["feeds"][0]

    def commits(self) -> int:
        """A number that grows by one with each transfer."""
        return int(self._feed()["end"].split(":")[1])

    def store_commands(self) -> int:
        """The commands that the Redis stores have processed, besides those of this call."""
        self._questions += 1
        stores = [store for store in self._stores if isinstance(store, Redis)]
        return sum(store.info("total_commands_processed") - self._questions for store in stores)

    def _finish_due_work(self) -> None:
        # The commits that wake the server stay in the feed for a while, but they are small.
        kit.wait_until("the stores have all commits", lambda: self._feed()["bytes"] < 4096, 120)
        super()._finish_due_work()
        for store in self._stores:
            store.finish()


def require_store(setup: str) -> None:
    """Ends the run if the store of this setup is not installed."""
    for program in ("initdb", "postgres", "psql") if "postgres" in setup else ():
        if not shutil.which(str(POSTGRES_PROGRAMS / program)):
            fail(f"PostgreSQL's `{program}` is missing: install the server, or run only --setups valkey")
    if "valkey" in setup:
        try:
            kit.recent_redis()
        except subprocess.CalledProcessError:
            fail("valkey-server or redis-server of version 7.2 or later is missing: install one")


def start(stack: contextlib.ExitStack, directory: Path, binary: Path, setup: str) -> Servers:
    """Starts the servers of a setup in a new directory.

    A setup with "default" in its name keeps the default snapshot age. Such a setup shows the memory that a user would see, but it
    removes old versions a minute late, so its deferred work is not measured.
    """

    def valkeys(count: int) -> list[Redis]:
        return [started(stack, Redis(directory / f"store-{number}")) for number in range(count)]

    setups: dict[str, Callable[[], Servers]] = {
        "embedded": lambda: Embedded(stack, directory, binary),
        "default": lambda: InTables(stack, directory, binary),
        "valkey": lambda: OnStores(stack, directory, binary, valkeys(1)),
        "three-valkeys": lambda: OnStores(stack, directory, binary, valkeys(3)),
        "three-valkeys-default": lambda: OnStores(stack, directory, binary, valkeys(3), snapshot_age_secs=None),
        "postgres": lambda: OnStores(stack, directory, binary, [started(stack, Postgres(directory / "store"))]),
        "valkey-alone": lambda: InRedis(stack, directory),
        "postgres-alone": lambda: InPostgres(stack, directory),
        "postgres-vacuuming": lambda: InPostgres(stack, directory, has_autovacuum=True),
    }
    require_store(setup)
    directory.mkdir()
    directory.chmod(0o755)  # Under root, PostgreSQL runs as another user.
    return setups[setup]()
