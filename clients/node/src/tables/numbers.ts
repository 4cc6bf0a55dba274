// The numbers that a transaction gets at its commit: the total after an add, and the number in the key of an append.

import { InvalidStateError } from "../errors.js";

/** A number that its transaction gets at the commit. Return it from the function of `run`, and read `value` afterwards. */
export class PendingNumber {
  #value: bigint | undefined;

  /** The number. It throws an `InvalidStateError` unless the attempt that has asked for it has committed. */
  get value(): bigint {
    if (this.#value !== undefined) return this.#value;
    throw new InvalidStateError("the number exists only after the commit: return it from the function, and read it after the run");
  }

  /** As `value`. The default would let a function compare a number that it does not have, or store a placeholder. */
  [Symbol.toPrimitive](): bigint {
    return this.value;
  }

  /** The `value` in decimal, because JSON's numbers are not exact beyond 53 bits. */
  toJSON(): string {
    return this.value.toString();
  }

  /** @internal */
  set(value: bigint): void {
    this.#value = value;
  }
}
