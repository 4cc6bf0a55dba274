"""The cost of a job early and late in a run of `job_queue.py`."""

from typing import NamedTuple

WINDOW = 1000
"""The number of jobs over which a cost is averaged."""


class Sample(NamedTuple):
    """The progress of the run at one moment."""

    jobs_done: int
    seconds: float
    server_cpu_seconds: float
    server_kills: int


class Cost(NamedTuple):
    """The mean cost of the jobs between two samples."""

    name: str
    ms: float
    server_cpu_ms: float
    server_kills: int


def cost_between(samples: list[Sample], first_job: int, last_job: int) -> Cost:
    """The cost between the nearest samples that enclose these jobs."""
    start = [sample for sample in samples if sample.jobs_done <= first_job][-1]
    end = next(sample for sample in samples if sample.jobs_done >= last_job)
    jobs = end.jobs_done - start.jobs_done
    return Cost(
        name=f"{start.jobs_done} to {end.jobs_done}",
        ms=1000 * (end.seconds - start.seconds) / jobs,
        server_cpu_ms=1000 * (end.server_cpu_seconds - start.server_cpu_seconds) / jobs,
        server_kills=end.server_kills - start.server_kills,
    )


def print_costs(samples: list[Sample], jobs: int, backlog: int) -> None:
    """Leaves out the last jobs, for which the queue runs empty. The last tenth includes the server's periodic background work."""
    last_job = jobs - backlog
    early = cost_between(samples, WINDOW // 2, WINDOW // 2 + WINDOW)
    costs = {
        "around the thousandth": early,
        "the last tenth": cost_between(samples, last_job - jobs // 10, last_job),
        "around the last": cost_between(samples, last_job - WINDOW, last_job),
    }
    print(f"{'':22}{'jobs':>20}{'ms a job':>10}{'ratio':>7}{'server CPU, ms':>16}{'ratio':>7}{'server kills':>14}")
    for title, cost in costs.items():
        elapsed = f"{cost.ms:10.3f}{cost.ms / early.ms:7.2f}"
        processor = f"{cost.server_cpu_ms:16.3f}{cost.server_cpu_ms / early.server_cpu_ms:7.2f}"
        print(f"{title:22}{cost.name:>20}{elapsed}{processor}{cost.server_kills:14}")
