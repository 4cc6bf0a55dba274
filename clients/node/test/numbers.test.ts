// Using a pending number before the commit is an error.

import assert from "node:assert/strict";
import { test } from "node:test";
import { InvalidStateError } from "../src/index.js";
import { PendingNumber } from "../src/tables/numbers.js";

test("each use of a pending number needs the commit", () => {
  const number = new PendingNumber();
  const uses = [() => String(number), () => JSON.stringify({ number }), () => (number as unknown as number) < 0];
  for (const use of uses) assert.throws(use, InvalidStateError);
  number.set(-5n);
  assert.deepEqual(
    uses.map((use) => use()),
    ["-5", '{"number":"-5"}', true],
  );
});
