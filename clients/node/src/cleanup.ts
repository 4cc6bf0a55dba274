import type { Connection, Request } from "./connection.js";
import type { Refusal } from "./replies.js";
import type { Op } from "./wire.js";

/** One signal can cancel many begins, whose replies then arrive together. */
const CLEANUPS_MAX = 1 << 18;

export type EndOp = typeof Op.abort | typeof Op.invalidate;

/** Requests that end abandoned transactions. Nobody waits for them; if one is dropped, its transaction expires. */
export class Cleanups {
  #waiting: { op: EndOp; pointer: bigint }[] = [];

  get size(): number {
    return this.#waiting.length;
  }

  add(op: EndOp, pointer: bigint): void {
    if (this.#waiting.length < CLEANUPS_MAX) this.#waiting.push({ op, pointer });
  }

  send(connection: Connection): void {
    for (const { op, pointer } of this.#waiting.splice(0)) {
      const again = () => this.add(op, pointer);
      const request: Request = { op, replied() {}, failed() {}, refused: (refusal: Refusal) => refusal.transient && again(), lost: again };
      connection.start(request).u64(pointer).endFrame();
    }
  }
}
