// Addresses, and the order of turns.

import assert from "node:assert/strict";
import { test } from "node:test";
import { formatAddress, parseAddresses } from "../src/address.js";
import type { Loss } from "../src/connection.js";
import { InvalidArgumentError, UnauthorizedError, UnavailableError } from "../src/index.js";
import { Route } from "../src/route.js";

const error = new UnavailableError("gone");

/** A route whose turns the test ends. Nothing connects to its addresses. */
function routeOf(addresses: string) {
  const route = new Route(parseAddresses(addresses), 1000, () => {});
  let now = 0;
  /** Returns the port that had the turn, after "pause" if it had to wait. */
  const turn = (loss: Partial<Loss> = {}, served = false): string => {
    const next = route.next(now, true);
    if (typeof next === "number") {
      now = next;
      return `pause ${turn(loss, served)}`;
    }
    route.lost({ error, ...loss }, served, now);
    return formatAddress(next.place).replace(/.*:/, "");
  };
  return { route, turn };
}

test("the forms of an address", () => {
  assert.deepEqual(parseAddresses("[::1]:7600, my_db.:1,./socket, unix:socket,"), [
    { host: "::1", port: 7600 },
    { host: "my_db.", port: 1 },
    { path: "./socket" },
    { path: "socket" },
  ]);
  const ofEarlierReleases = ["::1", "host", "bücher"].map((host) => ({ host, port: 1 }));
  assert.deepEqual(parseAddresses("::1:1,[host]:1,bücher:1"), ofEarlierReleases);
  for (const address of ["", [], "host", "host:65536", 7600, "unix:"]) {
    assert.throws(() => parseAddresses(address), InvalidArgumentError);
  }
});

test("a redirect is followed and kept, but never to a path", () => {
  const { turn } = routeOf("127.0.0.1:1,127.0.0.1:2,127.0.0.1:3");
  const turns = [turn({ leader: "./socket" }), turn({ leader: "127.0.0.1:4" }), turn(), turn(), turn(), turn(), turn(), turn()];
  assert.deepEqual(turns, ["1", "2", "4", "3", "pause 1", "2", "3", "4"]);
});

test("members that name each other keep nobody from a turn", () => {
  const { turn } = routeOf("127.0.0.1:1,127.0.0.1:2,127.0.0.1:3");
  assert.deepEqual([turn({ leader: "127.0.0.1:2" }), turn({ leader: "127.0.0.1:1" }), turn()], ["1", "2", "pause 3"]);
});

test("a server is tried first after a cut, and last after silence", () => {
  const { turn } = routeOf("127.0.0.1:1,127.0.0.1:2,127.0.0.1:3");
  const turns = [turn(), turn({ kind: "cut" }, true), turn({ kind: "silent" }, true), turn(), turn(), turn()];
  assert.deepEqual(turns, ["1", "2", "pause 2", "pause 1", "3", "2"]);
});

test("a refusal is final beside ::1, but not beside another", () => {
  for (const [other, final] of [["[::1]:1", true] as const, ["127.0.0.1:1", false] as const]) {
    const { route, turn } = routeOf(`${other},127.0.0.1:2`);
    turn({ kind: "missing" });
    turn({ kind: "refused", error: new UnauthorizedError(12, "no token") });
    assert.equal(route.verdict(false) instanceof UnauthorizedError, final);
  }
});
