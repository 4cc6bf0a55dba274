// The result of a call that writes, which shows whether the program has looked at it.

import { nothing } from "../requests.js";

/** `await` skips the `then` of a plain promise, but calls that of a subclass. So do `catch`, `finally` and `Promise.all`. */
export class MustAwait<T> extends Promise<T> {
  static override readonly [Symbol.species] = Promise;
  #onAwait: (() => void) | undefined;

  /** Calls `onAwait` at most once. A rejection that nobody awaits does not end the process, because the commit reports the mistake. */
  static of<T>(result: Promise<T>, onAwait: () => void): Promise<T> {
    const promise = new MustAwait<T>((resolve, reject) => void result.then(resolve, reject));
    promise.catch(nothing);
    promise.#onAwait = onAwait;
    return promise;
  }

  // biome-ignore lint/suspicious/noThenProperty: it is a promise.
  override then<A = T, B = never>(
    fulfilled?: ((value: T) => A | PromiseLike<A>) | null,
    rejected?: ((reason: unknown) => B | PromiseLike<B>) | null,
  ): Promise<A | B> {
    this.#onAwait?.();
    this.#onAwait = undefined;
    return super.then(fulfilled, rejected);
  }
}
