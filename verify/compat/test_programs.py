"""Programs and scripts written for a release work with this tree. These tests run for every release, and need no old binary."""

from __future__ import annotations

import asyncio

from names import flags_in, output_names
from processes import NEW, Case, commit, read_json, run

import seriatim
from seriatim import State, aio


class OldClients(Case):
    def test_old_python_client_commits_and_conflicts(self) -> None:
        with seriatim.connect(self.box.serve(NEW, "data").address) as client:
            with self.assertRaises(seriatim.Conflict) as raised, client.transaction() as loser:
                loser.write(b"alice")
                winner = commit(client)
            self.assertEqual(raised.exception.winner, winner)
            self.assertFalse(loser.is_visible(winner))
            self.assertTrue(client.snapshot().is_visible(winner))
            self.assertGreater(client.timestamps(3)[0], winner)

    def test_old_asyncio_client_commits(self) -> None:
        async def outcome(address: str) -> State:
            async with await aio.connect(address) as client:
                async with client.transaction() as tx:
                    tx.write(b"alice")
                return (await client.status(tx.write_pointer)).state

        self.assertEqual(asyncio.run(outcome(self.box.serve(NEW, "data").address)), State.COMMITTED)


class Names(Case):
    def test_old_commands_and_flags_are_accepted(self) -> None:
        old = read_json(self.box.unpack("names.json"))["flags"]
        self.assertGreater(sum(map(len, old.values())), 500)
        for command, flags in old.items():
            documented = flags_in(run(NEW, *command.split(), "-h"))
            for flag in set(flags) - set(documented):
                # An alias is not in the help. The parser knows it if it asks for its value.
                with self.assertRaisesRegex(RuntimeError, "a value is required"):
                    run(NEW, *command.split(), flag)

    def test_old_metrics_routes_and_json_keys_are_kept(self) -> None:
        old = set(read_json(self.box.unpack("names.json"))["outputs"])
        self.assertGreater(len(old), 200)
        self.assertEqual(old - output_names(NEW), set())
