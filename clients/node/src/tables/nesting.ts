// Tells whether the running code belongs to the function of a transaction.

import { AsyncLocalStorage } from "node:async_hooks";

/** Follows the function through promises, timers and other callbacks. */
const scopes = new AsyncLocalStorage<Scope>();

/** One call of a transaction's function, until its promise has settled. Code that outlives the call is outside the transaction. */
export class Scope {
  /** The ID of the database, which all its clients share. Cleared at the end. */
  #database: string | undefined;
  /** The scope in which this one has begun. */
  #outer = scopes.getStore();

  /**
   * `end` must follow.
   * @param database Absent if the function's calls need no check.
   */
  constructor(database: string | undefined) {
    this.#database = database;
  }

  /** Whether the running code belongs to the function of a transaction on this database. */
  static isInside(database: string): boolean {
    for (let scope = scopes.getStore(); scope !== undefined; scope = scope.#outer) {
      if (scope.#database === database) return true;
    }
    return false;
  }

  call<T>(work: () => T | PromiseLike<T>): Promise<T> {
    if (this.#database === undefined) return Promise.resolve(work());
    return scopes.run(this, () => {
      const result = work();
      // A callback that a synchronous function has queued may run before the caller gets to end the scope.
      if (typeof (result as Partial<PromiseLike<T>> | undefined)?.then !== "function") this.end();
      // The `then` of a foreign promise may start further work, which belongs to the function too.
      return Promise.resolve(result);
    });
  }

  end(): void {
    this.#database = undefined;
    // A timer or a socket that outlives the function keeps its scope, which must not keep a chain of ended scopes.
    while (this.#outer !== undefined && this.#outer.#database === undefined) this.#outer = this.#outer.#outer;
  }
}
