"""The release under test, and the servers, stores and commands that the tests start.

In every module of this folder, `seriatim` is the Python client of that release. `releases.sh` puts it on the path.
"""

import atexit
import contextlib
import fcntl
import functools
import json
import os
import re
import shutil
import subprocess
import tempfile
import unittest
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import kit

import seriatim

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
# Old data beyond the releases' fixtures, and the exports of all old data. `write_migration.py` has written it.
MIGRATION = HERE / "migration.tar.xz"
RELEASE = os.environ["COMPAT_RELEASE"]
# The release's own binary. Only `run.sh --binaries` and `add-release.sh` build it.
OLD = Path(os.environ["COMPAT_OLD_BIN"])
NEW = Path(os.environ.get("SERIATIM_BIN", ROOT / "target/debug/seriatim")).resolve()
# Logged databases came with the table server, in d59a2388.
HAS_TABLE_SERVER = hasattr(seriatim, "open_tables")
# Layout 2 came in d8ee047b, together with jobs, the history, continuous backups and all else that `services.py` uses.
HAS_LAYOUT_2 = hasattr(seriatim, "Job")
# f4a505e4 is the last release that has direct databases.
HAS_DIRECT_DATABASES = RELEASE[:7] in ("8ad96bf", "fbb9ef8", "d59a238", "d8ee047", "f4a505e")
# The release's clients, examples and pages.
OLD_TREE = Path(seriatim.__file__).resolve().parents[3]
# `DEBUG DIGEST` tells whether any key has changed.
DEBUGGABLE = ("--enable-debug-command", "local")
# PostgreSQL refuses to run as root.
UNPRIVILEGED: dict[str, Any] = {"user": 65534, "group": 65534} if os.geteuid() == 0 else {}


def run(*command: object, timeout: float = 120, **options: Any) -> str:
    """The output of a command that has to succeed. The options are those of `subprocess.run`."""
    done = subprocess.run([str(word) for word in command], capture_output=True, text=True, timeout=timeout, **options)
    if done.returncode != 0:
        raise RuntimeError(f"{command} exited with {done.returncode}: {done.stdout}{done.stderr}")
    return str(done.stdout)


def run_json(*command: object) -> Any:
    return json.loads(run(*command, "-o", "json"))


def read_json(file: Path) -> Any:
    return json.loads(file.read_text())


def wait_until(what: str, condition: Callable[[], bool]) -> None:
    """Polls another process. A command that fails, as during an election, counts as "not yet"."""
    failures: list[RuntimeError] = []

    def holds() -> bool:
        try:
            return condition()
        except RuntimeError as error:
            failures.append(error)
            return False

    try:
        kit.wait_until(what, holds)
    except TimeoutError as timeout:
        raise timeout from failures[-1] if failures else None


def commit(client: seriatim.Client, key: bytes = b"alice") -> int:
    """Commits a transaction that writes one key, and returns its write pointer."""

    def write(tx: seriatim.Transaction) -> int:
        tx.write(key)
        return tx.write_pointer

    return client.run(write)


def fixture(release: str) -> Path:
    return HERE / f"stored-{release[:7]}.tar.gz"


class Server(kit.Server):
    """A running sequencer. A restart keeps all its addresses, and may use another binary.

    `ports` may give the addresses named "client" and "peers". All others get free ports.
    """

    def __init__(self, binary: Path, data: Path, *options: str, ports: dict[str, str] | None = None) -> None:
        ports = ports or {}
        super().__init__(binary, data, "--conflict-index-mb", "4", address=ports.get("client") or kit.reserved_address())
        self.ports = ports
        self.start_as(binary, *options)

    def start_as(self, binary: Path, *options: str) -> None:
        self.binary = binary
        is_member = "peers" in self.ports or "--join" in options or "--cluster-init" in options
        names = ("admin", "peers") if is_member else ("admin",)
        self.start(*(f"--{name}={self.ports.get(name) or kit.reserved_address()}" for name in names), *options)


class Killer:
    """Kills a process once the files in a folder have changed `changes` times. Quick changes may be counted together."""

    def __init__(self, folder: Path, changes: int) -> None:
        self._folder, self._changes_left = folder, changes
        self._files = self._list_files()

    def _list_files(self) -> dict[Path, int]:
        """The time of each file's last change."""
        while True:
            with contextlib.suppress(FileNotFoundError):
                return {file: file.stat().st_mtime_ns for file in self._folder.rglob("*")}

    def spares_until(self, process: kit.Process, is_done: Callable[[], bool]) -> bool:
        """Watches without a pause. Returns false if the process was killed."""
        while not is_done():
            earlier, self._files = self._files, self._list_files()
            self._changes_left -= earlier != self._files
            if self._changes_left == 0:
                process.kill()
                return False
        return True


class Sandbox(contextlib.ExitStack):
    """A temporary directory with servers and stores. The end of a `with` block kills them, and removes the directory."""

    def __init__(self) -> None:
        super().__init__()
        self.directory = Path(self.enter_context(tempfile.TemporaryDirectory()))

    def new_path(self) -> Path:
        """A path that does not exist yet, in a directory of its own."""
        return Path(tempfile.mkdtemp(dir=self.directory)) / "new"

    def unpack(self, *parts: str, as_copy: bool = False) -> Path:
        """Unpacks these parts of the release's fixture into the directory, and returns the path of the first.

        A sequencer sees from its file `origin` that its directory was copied, and then reports a restore to all consumers. An
        upgrade copies nothing, so that file is left out unless `as_copy` is set.
        """
        left_out = [] if as_copy else ["--exclude=origin"]
        run("tar", "-xzf", fixture(RELEASE), "--no-same-owner", "-C", self.directory, *left_out, *parts)
        return self.directory / parts[0]

    def serve(self, binary: Path, data: Path | str, *options: str, ports: dict[str, str] | None = None) -> Server:
        server = Server(binary, self.directory / data, *options, ports=ports)
        self.callback(server.kill)
        return server

    def serve_tables(self, binary: Path, data: Path, *options: str) -> kit.Server:
        """Starts a table server for the embedded database in `data`."""
        return self.enter_context(kit.TableServer(binary, data, *options)).start()

    def serve_stores(self, binary: Path, stores: dict[str, str], sequencer: str, *more: str) -> kit.Server:
        """Starts a table server for these stores, which are given as names with their addresses."""
        options = ("--stores", self.stores_file(stores), "--addr", sequencer, "--accept-volatile", "--timeout-secs", "60")
        return self.serve_tables(binary, self.new_path(), *options, *more)

    def serve_built_in(self, binary: Path, data: Path, stores: dict[str, str], *options: str) -> kit.Server:
        """Starts a table server whose own sequencer is in `data`. Without any stores, the rows are there too."""
        where = ("--data", str(data), "--stores", self.stores_file(stores), "--accept-volatile") if stores else ()
        return self.serve_tables(binary, data, *where, *options)

    def stores_file(self, stores: dict[str, str], database: str = "shop") -> str:
        file = self.new_path().with_name(f"{database}.toml")
        file.write_text("".join(f'{name} = "{url}"\n' for name, url in stores.items()))
        return str(file)

    def start_redis(self, dump: Path | None = None) -> str:
        """Starts a Redis that is empty or holds a dump, and returns its address."""
        socket = self.new_path()
        if dump:
            shutil.copy(dump, socket.with_name("dump.rdb"))
        self.enter_context(kit.redis(socket.with_suffix(".log"), "--port", 0, "--unixsocket", socket, *DEBUGGABLE))
        return f"redis+unix://{socket}"

    def start_redis_cluster(self, dump: Path | None = None) -> str:
        """The same for a Redis Cluster of one node. The address has a key prefix."""
        log, address, bus = self.new_path(), kit.reserved_address(), kit.reserved_address().split(":")[1]
        if dump:
            shutil.copy(dump, log.with_name("dump.rdb"))
        node = f"{'1' * 40} {address}@{bus} myself,master - 0 0 1 connected 0-16383"
        log.with_name("nodes.conf").write_text(f"{node}\nvars currentEpoch 1 lastVoteEpoch 0\n")
        options = ("--bind", "127.0.0.1", "--port", address.split(":")[1], "--cluster-enabled", "yes", "--cluster-port", bus)
        self.enter_context(kit.redis(log, *options, *DEBUGGABLE))
        url = f"redis://{address}?key-prefix=shop:"
        wait_until("the cluster is up", lambda: "cluster_state:ok" in redis_command(url, "CLUSTER", "INFO"))
        return url

    def start_postgres(self, dump: Path | None = None) -> str:
        """Creates a PostgreSQL database that is empty or holds a dump, and returns its address."""
        server, database = postgres_server(), f"test_{uuid.uuid4().hex}"
        psql = (postgres_program("psql"), "--no-psqlrc", "--set=ON_ERROR_STOP=1")
        run(*psql, "--command", f"CREATE DATABASE {database}", f"{server}/postgres")
        if dump:
            run(*psql, "--file", dump, f"{server}/{database}")
        return f"{server}/{database}"

    def load_stores(self, directory: Path) -> dict[str, str]:
        """Starts a store for each dump that `dump_stores` has left in a directory."""
        dumps = sorted(directory.glob("*.rdb"))
        stores = {
            dump.stem: (self.start_redis_cluster if dump.stem == "cluster" else self.start_redis)(dump) for dump in dumps
        }
        return stores | {dump.stem: self.start_postgres(dump) for dump in sorted(directory.glob("*.sql"))}


def dump_stores(stores: dict[str, str], directory: Path) -> None:
    """Writes NAME.rdb for each Redis, and NAME.sql for each PostgreSQL database."""
    for name, url in stores.items():
        if url.startswith("redis"):
            redis_command(url, "SAVE")
            _, folder = redis_command(url, "CONFIG", "GET", "dir").splitlines()
            shutil.copy(Path(folder, "dump.rdb"), directory / f"{name}.rdb")
        else:
            (directory / f"{name}.sql").write_text(dump_postgres(url))


def dump_postgres(url: str) -> str:
    # A recent pg_dump adds two commands that an older psql does not know.
    return re.sub(r"(?m)^\\(un)?restrict .*\n", "", run(postgres_program("pg_dump"), "--no-owner", url))


def redis_command(url: str, *words: str) -> str:
    socket = url.removeprefix("redis+unix://")
    return run("redis-cli", "-e", *(("-u", url.split("?")[0]) if socket == url else ("-s", socket)), *words)


@contextlib.contextmanager
def in_steps(command: list[object], log: str) -> Iterator[tuple[subprocess.Popen[bytes], int]]:
    """Starts a command, and gives the descriptor of its stderr. `log` is the value of SERIATIM_LOG.

    The pipe takes one line at a time, so the command cannot run far ahead of its reader.
    """
    reader, writer = os.pipe2(os.O_DIRECT | os.O_CLOEXEC)
    fcntl.fcntl(writer, fcntl.F_SETPIPE_SZ, 4096)
    words, variables = [str(word) for word in command], {**os.environ, "SERIATIM_LOG": log}
    with subprocess.Popen(words, stdout=subprocess.DEVNULL, stderr=writer, env=variables) as process:
        os.close(writer)
        try:
            yield process, reader
        finally:
            os.close(reader)


def kill_after(command: list[object], log: str, is_reached: Callable[[str], bool]) -> bool:
    """Kills a command once its stderr shows that it has reached a step. Returns false if it has ended before."""
    with in_steps(command, log) as (process, stderr):
        said = ""
        while not is_reached(said) and (line := os.read(stderr, 4096)):
            said += line.decode()
        if is_reached(said):
            process.kill()
    assert is_reached(said) or process.returncode == 0, said
    return is_reached(said)


def unpack_migration(box: Sandbox, part: str) -> Path:
    """Unpacks a part of migration.tar.xz into a directory of its own."""
    directory = box.new_path().parent
    run("tar", "-xf", MIGRATION, "--no-same-owner", "-C", directory, part)
    return directory / part


def postgres_program(name: str) -> Path:
    return max(Path("/usr/lib/postgresql").glob("*/bin/postgres")).with_name(name)


@functools.cache
def postgres_server() -> str:
    """The address of a PostgreSQL that runs until this process ends. The tests share it, because creating one takes seconds."""
    home = Path(tempfile.mkdtemp())
    atexit.register(shutil.rmtree, home)
    os.chown(home, UNPRIVILEGED.get("user", -1), -1)
    options = {"cwd": home, **UNPRIVILEGED}
    initdb = [str(postgres_program("initdb")), "-D", "data", "-U", "tester", "-A", "trust", "--no-sync"]
    subprocess.run(initdb, check=True, capture_output=True, **options)
    server = kit.Process(home / "log").spawn(postgres_program("postgres"), "-D", "data", "-k", home, "-h", "", "-F", **options)
    atexit.register(server.stop)
    wait_until("PostgreSQL answers", lambda: bool(run(postgres_program("pg_isready"), "-h", home)))
    return f"postgres://tester@{str(home).replace('/', '%2F')}"


class Case(unittest.TestCase):
    """A test with a sandbox of its own."""

    def setUp(self) -> None:
        self.assertIn("target/compat/clients", seriatim.__file__, "run verify/upgrades/run.sh")
        self.box = Sandbox()
        self.addCleanup(self.box.close)
