"""Starts a client's adapter, and exchanges the messages of ADAPTER.md with it."""

import asyncio
import contextlib
import itertools
import json
import os
import subprocess
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

from .network import name_service

ROOT = Path(__file__).resolve().parents[3]
BINARY = os.environ.get("SERIATIM_BIN", str(ROOT / "target/debug/seriatim"))
LANGUAGES = ("rust", "python", "java", "go", "node")
BOTH_APIS = ("python", "java")
"""Their adapters have every step both blocking and with futures."""
BOTH_TABLE_APIS = ("python",)

Json = dict[str, Any]
Callee = Callable[[Json], Awaitable[None | str | Json]]
"""Answers an adapter's call: with None, with an operation, or with the reason why the caller must fail."""


class Failure(Exception):
    """A client did not behave as required."""


class StepError(Exception):
    """A step's result is an error."""

    def __init__(self, op: str, fields: Json) -> None:
        super().__init__(f"{op} failed: {json.dumps(fields, ensure_ascii=False)}")
        self.fields = fields
        self.kind: str = fields["kind"]


class AdapterExited(Exception):
    """The adapter's process ended before it sent a step's result."""


def build(language: str) -> None:
    home = "verify/conformance" if language == "rust" else "clients"
    subprocess.run([ROOT / home / language / "adapter/build"], check=True, stdin=subprocess.DEVNULL)


class Adapter:
    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self._process = process
        self._numbers = itertools.count(1)
        self._results: dict[int, asyncio.Future[Json]] = {}
        self._answering: set[asyncio.Task[None]] = set()
        self.callees: dict[object, Callee] = {}
        """By a participant's name, or by the ID of a `run`."""
        self._reader = asyncio.create_task(self._read())

    @staticmethod
    async def start(language: str, warnings: Path | None = None) -> Adapter:
        """`warnings` is a file for the client's warnings, which most adapters otherwise drop."""
        program = ROOT / "target/clients" / language / "adapter"
        pipe, environment = subprocess.PIPE, {**os.environ, **name_service(), "SERIATIM_BIN": BINARY}
        if warnings is not None:
            environment["ADAPTER_WARNINGS"] = "1"
        with contextlib.nullcontext() if warnings is None else warnings.open("wb") as stderr:
            process = await asyncio.create_subprocess_exec(
                program, stdin=pipe, stdout=pipe, stderr=stderr, limit=1 << 24, env=environment
            )
        return Adapter(process)

    def number(self) -> int:
        """A new step ID, or a part of a new name."""
        return next(self._numbers)

    async def step(self, op: str, **fields: object) -> Json:
        step: Json = {"op": op, **fields}
        step.setdefault("id", self.number())
        if self._reader.done():
            raise AdapterExited(f"before {op}")
        result = self._results[step["id"]] = asyncio.get_running_loop().create_future()
        self._write(step)
        message = await result
        if "error" in message:
            raise StepError(op, message["error"])
        return dict(message["ok"])

    def _write(self, message: Json) -> None:
        assert self._process.stdin is not None
        if not self._process.stdin.is_closing():
            self._process.stdin.write(json.dumps(message, ensure_ascii=False).encode() + b"\n")

    async def _read(self) -> None:
        assert self._process.stdout is not None
        why = "it closed its output"
        try:
            while (line := await self._process.stdout.readline()).endswith(b"\n"):
                message = json.loads(line)
                if "call" in message:
                    task = asyncio.create_task(self._answer(message))
                    self._answering.add(task)
                    task.add_done_callback(self._answering.discard)
                elif not (result := self._results.pop(message["id"])).done():
                    result.set_result(message)
        except ValueError, KeyError:
            why = f"it wrote {line!r}"
        for result in self._results.values():
            if not result.done():
                result.set_exception(AdapterExited(why))

    async def _answer(self, call: Json) -> None:
        callee = self.callees.get(call.get("participant", call.get("step")))
        answer = "nothing waits for this call" if callee is None else await callee(call)
        self._write(
            {"answer": call["call"], **({} if answer is None else {"fail" if isinstance(answer, str) else "do": answer})}
        )

    async def kill(self) -> None:
        """Returns once the driver has answered, or given up, every call of this adapter."""
        with contextlib.suppress(ProcessLookupError):
            self._process.kill()
        await self._process.wait()
        await self._reader
        for task in self._answering:
            task.cancel()
        await asyncio.gather(*self._answering, return_exceptions=True)
