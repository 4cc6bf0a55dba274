"""Leader discovery and failover, with a real server as the leader, and proxies of it as followers."""

import collections
from collections.abc import Callable

from proxy import ALWAYS, REPLY, Connection, Frame, cut, hold

import seriatim
from seriatim.messages import Op
from seriatim.wire import ERROR, text, varint

from .fixtures import WithServer, commit_blocking, commit_in_a_task

NOT_LEADER = 11
AFTER_HELLO = [op for op in Op if op is not Op.HELLO]


class Cluster(WithServer):
    def setUp(self) -> None:
        super().setUp()
        self.asked: collections.Counter[str] = collections.Counter()

    def follower(self, leader: Callable[[], str]) -> str:
        """The address of a member that redirects to `leader()`, which is empty while it knows none."""

        def redirect(connection: Connection, request: Frame) -> None:
            self.asked[proxy.address] += 1
            body = NOT_LEADER.to_bytes(2, "little") + b"\1" + varint(0) + varint(0) + text(leader())
            connection.send(Frame(ERROR, 0, request.id, body))
            connection.close()

        proxy = self.server.proxy(self)
        proxy.trap(AFTER_HELLO, redirect, ALWAYS)
        return proxy.address

    def test_call_waits_for_a_leader(self) -> None:
        def leader() -> str:
            return self.server.address if all(self.asked[member] > 1 for member in members) else ""

        for commit in (commit_blocking, commit_in_a_task):
            members = [self.follower(leader) for _ in range(2)]
            self.assertIsNotNone(commit(members))

    def test_missing_leader_is_reported_at_the_deadline(self) -> None:
        for commit in (commit_blocking, commit_in_a_task):
            for timeout in (0.2, 1, 5):  # On a busy machine, a short deadline may pass before the first answer.
                member = self.follower(lambda: "")
                with self.assertRaises(seriatim.Unavailable) as caught:
                    commit(member, timeout=timeout)
                if self.asked[member] > 1:
                    break
            self.assertIn("the cluster has no leader", str(caught.exception))

    def test_silent_server_causes_a_failover(self) -> None:
        """The reply timeout outlasts the call, so only the silence can move the client."""
        silent = self.server.proxy(self)
        silent.trap(AFTER_HELLO, hold, ALWAYS)
        for commit in (commit_blocking, commit_in_a_task):
            self.assertIsNotNone(commit(f"{silent.address},{self.server.address}", silence_timeout=0.1, reply_timeout=600))

    def test_in_doubt_commit_is_retried_at_the_next_leader(self) -> None:
        for csn, commit in enumerate((commit_blocking, commit_in_a_task), 1):
            proxy = self.server.proxy(self)
            proxy.trap(Op.COMMIT + REPLY, cut)
            self.assertEqual(commit([proxy.address, self.server.address]), csn)
