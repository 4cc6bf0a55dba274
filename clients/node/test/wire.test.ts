import assert from "node:assert/strict";
import { test } from "node:test";
import { termsOf, writeBegin } from "../src/begin.js";
import { Changes } from "../src/changes.js";
import { ConflictError, ProtocolError, SeriatimError, ServerError, StoreRefusedError } from "../src/index.js";
import * as replies from "../src/replies.js";
import { Session } from "../src/session.js";
import { readView, type View } from "../src/view.js";
import { Frames, Op, type Reader, Writer } from "../src/wire.js";
import { changeId } from "../src/xxh3.js";
import { readerOf, readText, seeded } from "./support.js";

const POINTER = 0x18d75b8423f30001n;
const BASE: View = {
  boot: 77n,
  number: 41n,
  readPointer: POINTER - 1n,
  csn: 9n,
  inProgress: undefined,
  invalid: undefined,
  invalidVersion: 0n,
  intervals: [],
};

function example(name: string): Buffer {
  const match = new RegExp(`^${name}: ([0-9a-f]{32}) ?([0-9a-f]*)$`, "m").exec(readText("formats/wire/PROTOCOL.md"));
  assert.ok(match, name);
  return Buffer.from(`${match[1]}${match[2]}`, "hex");
}

function body(name: string): Reader {
  return readerOf(example(name).subarray(16));
}

function encoded(op: number, id: number, write: (out: Writer) => unknown): Buffer {
  const out = new Writer(4).startFrame(op, id);
  write(out);
  out.endFrame();
  return out.take();
}

test("requests are encoded as in the protocol's page", () => {
  const changes = new Changes();
  for (const key of ["a", "", "a"]) changes.declare("writes", key);
  const session = new Session("bank", "", undefined, 0x0123456789abcdefn);
  const frames = {
    begin: encoded(Op.begin, 2, (out) => writeBegin(out, termsOf({}), BASE)),
    "commit of a and the empty key": encoded(Op.commit, 3, (out) => changes.toChangeSet().writeItem(out, POINTER, 0)),
    abort: encoded(Op.abort, 4, (out) => out.u64(POINTER)),
    "register store": encoded(Op.registerStore, 8, (out) => out.text("purses")),
    "clean bound": encoded(Op.cleanBound, 10, () => {}),
    "store cleaned": encoded(Op.storeCleaned, 11, (out) => out.text("purses").u64(POINTER)),
  };
  for (const [name, frame] of Object.entries(frames)) assert.deepEqual(frame, example(name), name);
  // The page's hello ends before the wishes.
  const hello = encoded(Op.hello, 1, (out) => out.bytes(example("hello").subarray(16)).u8(4));
  assert.deepEqual(
    encoded(Op.hello, 1, (out) => session.writeHello(out)),
    hello,
  );
});

test("replies are decoded as in the protocol's page", () => {
  const { sequencerId, ...limits } = replies.readWelcome(body("hello reply"));
  assert.equal(sequencerId[0], 0xcd);
  assert.deepEqual(limits, {
    tables: false,
    boot: 77n,
    bodyBytesMax: 16 << 20,
    beginsMax: 1024,
    snapshotAgeMs: 60_000,
    isFullSequencer: false,
  });

  for (const [name, number] of Object.entries({ "begin reply, unchanged": 41n, "begin reply, difference": 42n })) {
    const session = new Session("", "");
    const reader = body(name);
    assert.equal(replies.readBeginRefusal(reader), undefined);
    assert.equal(session.readPointers(reader, 1, session.known()), POINTER);
    assert.equal(readView(reader, BASE)?.number, number);
  }

  const committed = body("commit reply, committed");
  assert.deepEqual([committed.u8(), committed.difference(0n)], [0, 1234568n]);
  const refused = body("commit reply, conflict");
  const conflict = replies.readFailure(refused, refused.u8(), POINTER, () => "a");
  assert.ok(conflict instanceof ConflictError);
  assert.deepEqual([conflict.key, conflict.changeId, conflict.csn, conflict.winner], ["a", changeId("a"), 9n, undefined]);

  assert.equal(replies.readStatus(body("abort reply, aborted")).state, "aborted");
  assert.throws(() => replies.readStoreResult(body("store cleaned reply, refused")), StoreRefusedError);
  const { error, closes, transient } = replies.readRefusal(body("error"));
  assert.ok(error instanceof ServerError);
  assert.deepEqual([error.code, closes, transient], [2, false, false]);
  assert.match(error.message, /op 14 is not known/);
});

test("varints keep all 64 bits, and no more", () => {
  for (let bits = 0n; bits <= 64n; bits++) {
    const value = (1n << bits) - 1n;
    assert.equal(readerOf(new Writer(16).bigVarint(value).take()).bigVarint(), value);
  }
  for (const hex of ["ffffffffffffffffff02", "8080808080808080808000", "80"]) {
    assert.throws(() => readerOf(Buffer.from(hex, "hex")).bigVarint(), ProtocolError);
  }
});

function split(stream: Buffer, size: number): string[] {
  const texts: string[] = [];
  const frames = new Frames((_, id, reader) => texts.push(`${id} ${reader.bytes(reader.remaining)}`));
  for (let at = 0; at < stream.length; at += size) frames.feed(stream.subarray(at), Math.min(size, stream.length - at));
  return texts;
}

function frame(id: number, text: string, flags = 0): Buffer {
  return encoded(0x8d | (flags << 8), id, (out) => out.bytes(Buffer.from(text)));
}

test("replies are found at any split of the stream", () => {
  const large = "x".repeat(300_000);
  const stream = Buffer.concat([frame(1, "a"), frame(2, "b", 1), frame(2, "", 1), frame(2, "c"), frame(2 ** 40, large), frame(4, "")]);
  for (const size of [1, 17, 65_536]) assert.deepEqual(split(stream, size), ["1 a", "2 bc", `${2 ** 40} ${large}`, "4 "]);
});

test("invalid frames are refused by their header", () => {
  const huge = frame(1, "");
  huge.writeUInt32LE((16 << 20) + 1);
  for (const stream of [
    huge,
    frame(1, "", 4),
    encoded(0x2ff, 1, () => {}),
    example("abort"),
    Buffer.concat([frame(1, "a", 1), frame(2, "b")]),
  ]) {
    assert.throws(() => split(stream, 64), ProtocolError);
  }
});

test("damaged bodies give typed errors", () => {
  const random = seeded(1);
  const readers = [
    ...Object.values(replies).filter((read): read is (reader: Reader) => never => read.length === 1),
    (reader: Reader) => replies.readFailure(reader, reader.u8(), 0n, () => undefined),
    (reader: Reader) => readView(reader, { ...BASE, number: 0n }),
  ];
  let refused = 0;
  for (let round = 0; round < 1500; round++) {
    const bytes = Uint8Array.from({ length: random(60) }, () => [0, 0, 1, 2, 255, random(256)][random(6)] ?? 0);
    for (const read of readers) {
      try {
        read(readerOf(bytes));
      } catch (error) {
        assert.ok(error instanceof SeriatimError, `${error} for ${Buffer.from(bytes).toString("hex")}`);
        refused++;
      }
    }
  }
  assert.ok(refused > 1500);
});

test("a text is its UTF-8, whether it is short, ASCII or neither", () => {
  for (const text of ["", "a", "\x7f", "a\x80", "é", "abc€", "a".repeat(32), "a".repeat(33), `${"a".repeat(31)}é`]) {
    const bytes = Buffer.from(text);
    assert.deepEqual(new Writer(4).u8(9).text(text).u8(9).take(), Buffer.from([9, bytes.length, ...bytes, 9]));
  }
});
