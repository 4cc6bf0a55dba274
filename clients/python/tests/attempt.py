"""One transaction as its program saw it, to be compared with the server's record."""

import asyncio
from typing import Any

from seriatim import Outcome, SeriatimError, State, Status


class Attempt:
    def __init__(self, client: Any, key: str, **options: Any) -> None:
        self.tx = client.transaction(**options)
        self.key = key
        self.pointer: int | None = None
        self.rolled_back = False
        self.reported = Outcome.UNKNOWN

    def write(self) -> None:
        pointer = self.tx.write_pointer
        self.tx.on_rollback(lambda: setattr(self, "rolled_back", True))
        self.pointer = pointer
        self.tx.write(self.key)

    def run(self) -> None:
        try:
            with self.tx:
                self.write()
            self.reported = Outcome.COMMITTED
        except SeriatimError as error:
            self.reported = error.outcome

    async def run_async(self) -> None:
        try:
            async with self.tx:
                self.write()
                await asyncio.sleep(0)
            self.reported = Outcome.COMMITTED
        except SeriatimError as error:
            self.reported = error.outcome

    def contradiction(self, status: Status) -> str | None:
        """Describes how the program's view differs from the final `status`. A status that is forgotten counts as wrong."""
        claims = {self.reported, getattr(self.tx, "outcome", Outcome.UNKNOWN)}  # Older clients have no `outcome`.
        if self.rolled_back:
            claims.add(Outcome.NOT_COMMITTED)
        if (
            status.outcome is not Outcome.UNKNOWN
            and claims <= {status.outcome, Outcome.UNKNOWN}
            and (self.tx.csn == status.csn or self.tx.csn is None and Outcome.COMMITTED not in claims)
            and (status.state is not State.ABORTED or self.rolled_back)  # An abort makes remaining writes visible.
        ):
            return None
        seen = f"{sorted(claim.value for claim in claims)}, csn {self.tx.csn}, rolled back: {self.rolled_back}"
        return f"transaction {self.pointer}: the server says {status}; the client said {seen}"
