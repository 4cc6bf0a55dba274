"""The record of the jobs of `job_queue.py`, and the requirements that it must meet."""

import json
import subprocess
from collections import Counter, defaultdict
from collections.abc import Iterable
from pathlib import Path

import seriatim

from .adapter import BINARY, Failure
from .job_worker import ATTEMPTS, EFFECTS, QUEUE, STARTED, Kind, payload

LAPSED = "the lease has ended without a report"
ERRORS = {
    Kind.FAILING: "ValueError: job {number} fails in attempt {attempt}\n",
    Kind.HANGING: "TimeoutError: perform has exceeded the time limit",
    Kind.FATAL: LAPSED,
}
"""The start of the last error, for each kind that is given up. All other kinds are healthy."""


class Ledger:
    def __init__(self, events: Path) -> None:
        events.touch()
        self.events, self._bytes_read = events, 0
        self.kinds: list[Kind] = []
        """By the number of the job."""
        self._ids: list[str] = []
        self._attempts: defaultdict[int, list[int]] = defaultdict(list)
        """By the number of the job, the attempts that a worker has started."""
        self._returned: set[int] = set()
        self.races = 0
        """How often a worker has had a result to save, although another worker had one for the same job."""

    def enqueue(self, db: seriatim.Tables, kinds: list[Kind]) -> None:
        payloads = [payload(kind, number) for number, kind in enumerate(kinds, len(self.kinds))]
        self._ids += db.run(lambda tx: [tx.enqueue(QUEUE, each) for each in payloads])
        self.kinds += kinds

    def read_events(self, allows_repeats: bool) -> None:
        """Checks what the workers have done since the last call."""
        with self.events.open("rb") as file:
            file.seek(self._bytes_read)
            lines = file.read().split(b"\n")[:-1]
        for line in lines:
            self._bytes_read += len(line) + 1
            event, number, job_id, attempt = line.decode().split()
            if event == STARTED:
                self._note_start(int(number), job_id, int(attempt), allows_repeats)
            else:
                self.races += int(number) in self._returned
                self._returned.add(int(number))

    def _note_start(self, number: int, job_id: str, attempt: int, allows_repeats: bool) -> None:
        earlier = self._attempts[number]
        if job_id != self._ids[number]:
            raise Failure(f"a worker has got the ID {job_id} for {self._describe(number)}")
        if earlier and not allows_repeats:
            raise Failure(f"{self._describe(number)} is performed again, in attempt {attempt}")
        if attempt in earlier or not 1 <= attempt <= ATTEMPTS:
            raise Failure(f"a worker has got attempt {attempt} at {self._describe(number)}")
        earlier.append(attempt)

    def _describe(self, number: int) -> str:
        return f"the {self.kinds[number].value} job {number} (ID {self._ids[number]}, attempts {self._attempts[number]})"

    def _refuse(self, numbers: Iterable[int], fault: str) -> None:
        if found := sorted(numbers):
            raise Failure(f"{len(found)} of {len(self.kinds)} jobs {fault}, such as {self._describe(found[0])}")

    def own_errors(self, failed: list[seriatim.FailedJob]) -> Counter[Kind]:
        """Checks that each job that cannot succeed is listed, and counts those that have the error of their kind.

        The others have lapsed in their last attempt, which a kill can do to a job of any kind.
        """
        numbers = {job_id: number for number, job_id in enumerate(self._ids)}
        if len({job.id for job in failed} & numbers.keys()) < len(failed):
            raise Failure("the list of failed jobs has an unknown or repeated ID")
        listed = {numbers[job.id]: job for job in failed}
        doomed = {number for number, kind in enumerate(self.kinds) if kind in ERRORS}
        self._refuse(doomed - listed.keys(), "cannot succeed but are not listed as failed")
        counts = Counter[Kind]()
        for number in doomed:
            kind, job = self.kinds[number], listed[number]
            has_own_error = job.error.startswith(ERRORS[kind].format(number=number, attempt=ATTEMPTS))
            is_intact = job.payload.decode() == payload(kind, number) and job.attempts == ATTEMPTS
            if not (is_intact and (has_own_error or job.error.startswith(LAPSED))):
                raise Failure(f"{self._describe(number)} is listed as {job}")
            counts[kind] += has_own_error
        return counts

    def check_healthy(self, db: seriatim.Tables, failed: list[seriatim.FailedJob]) -> None:
        """Needs stopped workers, because a late worker may save even a job that is given up."""
        given_up = {job.id for job in failed}
        with db.snapshot(timeout=3600) as view:
            effects = Counter(entry.key_tuple[0] for entry in view.scan(EFFECTS))
        healthy = {number for number, kind in enumerate(self.kinds) if kind not in ERRORS}
        saved = {number for number in range(len(self.kinds)) if effects[number]}
        self._refuse((number for number in saved if effects[number] > 1), "are saved more than once")
        self._refuse((number for number in healthy if self._ids[number] in given_up), "are healthy but given up")
        self._refuse(healthy - saved, "are healthy but not saved")
        self._refuse(saved - self._returned, "are saved although no worker has had their result")

    def print_table(self, own_errors: Counter[Kind]) -> None:
        jobs, performed = Counter(self.kinds), Counter[Kind]()
        for number, attempts in self._attempts.items():
            performed[self.kinds[number]] += len(attempts)
        print(f"{'kind':10}{'jobs':>9}{'performed':>11}{'saved once':>12}{'own error':>11}{'lapsed last':>13}")
        for kind in filter(jobs.__contains__, Kind):
            saved, own = 0 if kind in ERRORS else jobs[kind], own_errors[kind]
            print(f"{kind.value:10}{jobs[kind]:9}{performed[kind]:11}{saved:12}{own:11}{jobs[kind] - saved - own:13}")


def check_command_lists(failed: list[seriatim.FailedJob], addresses: list[str]) -> None:
    """`seriatim tables jobs failed` must print what the client has listed."""
    command = [str(BINARY), "tables", "jobs", "failed", QUEUE, "--addr", ",".join(addresses), "--timeout-secs", "60"]
    ended = subprocess.run([*command, "-o", "json"], capture_output=True, text=True)
    if ended.returncode:
        raise Failure(f"`seriatim tables jobs failed` has ended with {ended.returncode}: {ended.stderr}")
    printed = [
        seriatim.FailedJob(row["id"], row["payload"].encode(), row["attempts"], row["error"], row["failed_at_ms"] / 1000)
        for row in map(json.loads, ended.stdout.splitlines())
    ]
    if printed != failed:
        example = next((pair for pair in zip(printed, failed) if pair[0] != pair[1]), "the shorter list is the start of both")
        raise Failure(f"the command's {len(printed)} failed jobs differ from the client's {len(failed)}: {example}")
