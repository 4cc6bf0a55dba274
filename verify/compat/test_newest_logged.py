"""The running binary of an earlier release shares logged databases with this tree."""

import kit
from cluster import Cluster
from direct import NEW_PROGRAM, OLD_PROGRAM, Database, Program
from logged import Shop
from processes import NEW, OLD, Case, run, run_json, wait_until
from services import Services

import seriatim


class TableServers(Case):
    def test_table_servers_and_sequencer_upgrade_in_any_order(self) -> None:
        stores, sequencer = {"bern": self.box.start_redis(), "oslo": self.box.start_postgres()}, self.box.serve(OLD, "data")
        old_server = self.box.serve_stores(OLD, stores, sequencer.address)
        shop = Shop().fill(old_server)
        new_server = self.box.serve_stores(NEW, stores, sequencer.address)
        shop.assert_continues(new_server)
        sequencer.kill()
        sequencer.start_as(NEW)
        for server in (old_server, new_server):
            shop.assert_continues(server)
            shop.assert_consumer_gets_every_round(server)

    def test_no_phantom_passes_between_old_and_new_table_servers(self) -> None:
        self.assert_no_phantom_passes(self.box.serve(NEW, "data"))

    def test_no_phantom_passes_before_the_sequencer_is_upgraded(self) -> None:
        self.assert_no_phantom_passes(self.box.serve(OLD, "data"))

    def assert_no_phantom_passes(self, sequencer: kit.Server) -> None:
        stores = {"bern": self.box.start_redis()}
        servers = [self.box.serve_stores(release, stores, sequencer.address) for release in (OLD, NEW)]
        with (
            seriatim.open_tables(servers[0].address, timeout=60) as old,
            seriatim.open_tables(servers[1].address, timeout=60) as new,
        ):
            for number, (scanner, writer) in enumerate([(old, new), (new, old), (new, new), (old, old)]):

                def scan(tx: seriatim.TableTransaction, writer: seriatim.Tables = writer, number: int = number) -> None:
                    tx.put("blog", "summary", str(len(list(tx.scan("blog", prefix="comments/12345/")))))
                    writer.run(lambda other: other.put("blog", f"comments/12345/{number}", ""), independent=True)

                with self.assertRaises(seriatim.Conflict):
                    scanner.run(scan, serializable=True, attempts=1)
            self.assertEqual(len(new.run(lambda tx: list(tx.scan("blog")))), 4)

    def test_old_programs_apply_and_follow_commits_with_a_token_name(self) -> None:
        stores, sequencer = {"bern": self.box.start_redis(), "oslo": self.box.start_postgres()}, self.box.serve(OLD, "data")
        db = Database(sequencer.data, stores, sequencer.address)
        old_server = self.box.serve_stores(OLD, stores, sequencer.address)
        shop = Shop().fill(old_server)
        made = run_json(NEW, "token", "new", "--name", "shop", "--write", "plain,counters", "--emit", "rounds")
        tokens = self.box.new_path()
        tokens.write_text(made["line"])
        new_server = self.box.serve_stores(NEW, stores, sequencer.address, "--tokens", str(tokens))
        for _ in range(3):
            shop.write(new_server, made["token"])
        # The last commits are left for the old programs to apply.
        new_server.kill()
        run(OLD, "tables", "clean", "--once", *db.options())
        shop.assert_continues(old_server)
        shop.assert_consumer_gets_every_round(old_server)
        with seriatim.open_tables(old_server.address, timeout=60) as tables:
            self.assertEqual([table.name for table in tables.tables()], ["counters", "plain"])
        self.assertIn('"token_name":"shop"', run(NEW, "feed", "follow", "--holder", "mail", "--once", *db.options()))

    def test_old_program_uses_a_database_that_this_tree_created(self) -> None:
        sequencer = self.box.serve(NEW, "data")
        writers: list[Program] = [NEW_PROGRAM, OLD_PROGRAM, NEW_PROGRAM]
        for url in (self.box.start_redis(), self.box.start_postgres()):
            db = Database(sequencer.data, {"store": url}, sequencer.address)
            run(NEW, "tables", "init", "--layout", 1, *db.options())
            for number, program in enumerate(writers):
                db.write(program, number)
                db.assert_whole(OLD_PROGRAM, NEW_PROGRAM)


class SecondLayout(Case):
    def test_old_and_new_servers_continue_each_others_work(self) -> None:
        for first, second in ((OLD, NEW), (NEW, OLD)):
            stores = {"bern": self.box.start_redis(), "oslo": self.box.start_postgres()}
            address = self.box.serve(first, self.box.new_path()).address
            with Services(self.box.serve_stores(first, stores, address)) as services:
                services.fill()
            with Services(self.box.serve_stores(second, stores, address)) as services:
                services.assert_same_day()
                services.assert_consumer_continues()
                services.assert_continues()

    def test_old_sequencer_serves_it(self) -> None:
        stores, sequencer = {"bern": self.box.start_redis(), "oslo": self.box.start_postgres()}, self.box.serve(OLD, "data")
        shop = Shop().fill(self.box.serve_stores(NEW, stores, sequencer.address))
        shop.assert_continues(self.box.serve_stores(NEW, stores, sequencer.address))


class RollingUpgrade(Case):
    def test_tables_and_history_outlast_a_rolling_upgrade(self) -> None:
        cluster = Cluster(self.box).form(OLD, OLD, OLD)

        def history_is_on() -> bool:
            (feed,) = run_json(NEW, "feed", "ls", "--addr", cluster.addresses())["feeds"]
            return (feed.get("history") or {}).get("mode") == "on"

        stores = {"store": self.box.start_redis()}
        server = self.box.serve_stores(OLD, stores, cluster.addresses())
        shop = Shop().fill(server)
        for member in cluster.members:
            shop.write(server)
            member.kill()
            shop.write(server)
            member.start_as(NEW, "--join", cluster.addresses())
            cluster.make_leader(member, console=OLD)
            shop.write(server)
            shop.assert_whole(server)
        wait_until("the history is on", history_is_on)
        cluster.members[-1].kill()
        shop.write(server)
        for reader in (server, self.box.serve_stores(NEW, stores, cluster.addresses())):
            shop.assert_whole(reader)
            shop.assert_consumer_gets_every_round(reader)
