import * as check from "./arguments.js";
import { BeginCall, type Terms } from "./begin.js";
import type { Dispatcher } from "./dispatcher.js";
import { InvalidStateError } from "./errors.js";
import { CALL, checkNames, RETRY } from "./option-names.js";
import { endQuietly } from "./requests.js";
import type { Runner } from "./run.js";
import { type Link, Spare } from "./spare.js";
import type { Stores } from "./stores.js";
import { Transaction } from "./transaction.js";
import type { CallOptions, RetryOptions } from "./types.js";
import { Op } from "./wire.js";

/**
 * Back-to-back transactions for one caller. Each commit also begins the next transaction, which saves a round trip.
 * Close the chain after its last transaction, and before a long wait.
 */
export class Chain {
  readonly #dispatcher: Dispatcher;
  readonly #runner: Runner;
  readonly #stores: Stores;
  readonly #terms: Terms;
  #spare: Spare | undefined;
  #open = true;
  /** The latest commit of the chain. Its transactions may overlap, so that need not be the one before the spare. */
  #csn = 0n;

  /** @internal */
  constructor(dispatcher: Dispatcher, runner: Runner, stores: Stores, terms: Terms) {
    this.#dispatcher = dispatcher;
    this.#runner = runner;
    this.#stores = stores;
    this.#terms = terms;
  }

  /** The next transaction. It sees the chain's earlier commits, and may miss other commits made since the last of them. */
  async begin(options: CallOptions = check.NO_OPTIONS): Promise<Transaction> {
    checkNames("chain.begin", options, CALL, arguments[1]);
    check.options(options);
    return this.#begin(this.#terms, options);
  }

  /** As `client.run`, in the chain's next transaction. */
  async run<T>(work: (tx: Transaction) => T | PromiseLike<T>, options: RetryOptions = check.NO_OPTIONS): Promise<T> {
    checkNames("chain.run", options, RETRY, arguments[2]);
    check.options(options);
    return await this.#runner.run(this.#begin, this.#terms, work, options);
  }

  /** Aborts the transaction that the last commit began. It never rejects. */
  async close(): Promise<void> {
    this.#open = false;
    const spare = this.#spare;
    const pointer = spare?.release();
    if (spare && pointer !== undefined) await endQuietly(this.#dispatcher, Op.abort, pointer, spare.deadline, check.NO_OPTIONS);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  readonly #begin = (terms: Terms, options: CallOptions): Transaction | Promise<Transaction> => {
    if (!this.#open) throw new InvalidStateError("the chain is closed: create a new one");
    const dispatcher = this.#dispatcher;
    // A spare has begun outside the queue. After a queued transaction the next one probably queues too.
    const link: Link = terms.queue === undefined ? this.#link : { committed: this.#link.committed };
    if (terms.queue !== undefined || options.signal?.aborted || dispatcher.closed) this.#spare?.discard();
    const spare = this.#spare?.take(this.#csn);
    if (spare !== undefined) return new Transaction(dispatcher, this.#stores, terms, spare, link);
    return dispatcher
      .submit(new BeginCall(dispatcher, terms), options)
      .then((begun) => new Transaction(dispatcher, this.#stores, terms, begun, link));
  };

  readonly #link: Link = {
    newSpare: () => {
      this.#spare?.discard();
      this.#spare = this.#open ? new Spare(this.#dispatcher, this.#terms) : undefined;
      return this.#spare;
    },
    committed: (csn) => {
      if (csn > this.#csn) this.#csn = csn;
    },
  };
}
