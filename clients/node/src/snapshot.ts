import { performance } from "node:perf_hooks";
import * as check from "./arguments.js";
import { SnapshotTooOldError } from "./errors.js";
import { checkOneItem } from "./option-names.js";
import { isInvalid, isVisible, type View } from "./view.js";

/** The versions that one reader may see. Unless an open transaction holds it, it expires at the server's age limit, by default 60 s. */
export class Snapshot {
  /** No higher version is visible. */
  readonly readPointer: bigint;
  /** The snapshot holds exactly the commits up to this commit number. */
  readonly csn: bigint;
  readonly #view: View;
  readonly #expiresAt: (() => number) | undefined;

  /** @internal */
  constructor(view: View, expiresAt?: () => number) {
    this.readPointer = view.readPointer;
    this.csn = view.csn;
    this.#view = view;
    this.#expiresAt = expiresAt;
  }

  /** Whether writes with this version are visible. */
  isVisible(version: bigint): boolean {
    if (arguments.length > 1) checkOneItem("snapshot.isVisible", "version", arguments);
    return isVisible(this.#fresh(), check.u64("version", version));
  }

  /** Whether this version belongs to an invalid transaction. A store may remove those up to the clean bound. */
  isInvalid(version: bigint): boolean {
    if (arguments.length > 1) checkOneItem("snapshot.isInvalid", "version", arguments);
    return isInvalid(this.#fresh(), check.u64("version", version));
  }

  #fresh(): View {
    if (this.#expiresAt !== undefined && performance.now() > this.#expiresAt()) {
      throw new SnapshotTooOldError("the snapshot has expired: take a new one");
    }
    return this.#view;
  }
}
