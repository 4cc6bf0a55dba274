// Tells whether the running code belongs to the function of a transaction.
//
// A promise remembers the scope in which it was made, and the code that continues at that promise runs in the same scope again.
// `AsyncLocalStorage` would also follow callbacks, but on Node 20 it adds about 41 000 instructions to the 56 000 of a transfer, and
// makes every `await` of the process three times as slow. V8's promise hooks add 10 000, and are installed only while some function of a
// transaction is running. They also cannot carry a scope into the callbacks of a shared socket, where an unrelated write would be refused.
// So `AsyncLocalStorage` serves only on a runtime without those hooks, such as Bun.

import { AsyncLocalStorage } from "node:async_hooks";
import { installHooks } from "../hooks.js";

const SCOPE = Symbol("seriatim.scope");
type Marked = Promise<unknown> & { [SCOPE]?: Scope };

/** The scope of the code that is running now. */
let current: Scope | undefined;
/** The number of scopes that have not ended. */
let running = 0;
let removeHooks: (() => void) | undefined;
/** Carries the scope on a runtime without promise hooks. */
let storage: AsyncLocalStorage<Scope> | undefined;

const HOOKS = {
  init(promise: Marked): void {
    if (current !== undefined) promise[SCOPE] = current;
  },
  before(promise: Marked): void {
    current = promise[SCOPE];
  },
  after(): void {
    current = undefined;
  },
};

/** Returns nothing if the runtime's storage needs the missing hooks too. A function is then followed only up to its first `await`. */
function workingStorage(scope: Scope): typeof storage {
  try {
    const created = new AsyncLocalStorage<Scope>();
    return created.run(scope, () => created);
  } catch {
    return undefined;
  }
}

function currentScope(): Scope | undefined {
  return storage === undefined ? current : storage.getStore();
}

/** One call of a transaction's function, until its promise has settled. Code that outlives the call is outside the transaction. */
export class Scope {
  /** The ID of the database, which all its clients share. Cleared at the end. */
  #database: string | undefined;
  /** The scope in which this one has begun. */
  #outer: Scope | undefined;

  /** `end` must follow. */
  constructor(database: string) {
    this.#database = database;
    this.#outer = currentScope();
    running++;
    removeHooks ??= installHooks(HOOKS);
    if (removeHooks === undefined) storage ??= workingStorage(this);
  }

  /** Whether the running code belongs to the function of a transaction on this database. */
  static isInside(database: string): boolean {
    for (let scope = currentScope(); scope !== undefined; scope = scope.#outer) {
      if (scope.#database === database) return true;
    }
    return false;
  }

  call<A, T>(work: (argument: A) => T | PromiseLike<T>, argument: A): Promise<T> {
    if (storage !== undefined) return storage.run(this, () => Promise.resolve(work(argument)));
    const outer = current;
    current = this;
    try {
      // The `then` of a foreign promise may start further work, which belongs to the function too.
      return Promise.resolve(work(argument));
    } finally {
      current = outer;
    }
  }

  end(): void {
    this.#database = undefined;
    // A promise that the program keeps also keeps its scope, which must not keep a chain of ended scopes.
    while (this.#outer !== undefined && this.#outer.#database === undefined) this.#outer = this.#outer.#outer;
    if (--running > 0) return;
    removeHooks?.();
    removeHooks = undefined;
    current = undefined;
  }
}
