// The keys that a transaction has declared, and their encoding as a commit item.

import type { Key } from "./types.js";
import type { Writer } from "./wire.js";
import { addsId, changeId } from "./xxh3.js";

export type Kind = "writes" | "reads" | "marks" | "adds" | "checkedAdds";
type Keys = ReadonlyMap<bigint, Key>;

const NONE: Keys = new Map();

/** The three lists of a commit, each from change ID to the key as it was given. */
export class ChangeSet {
  constructor(
    readonly writes: Keys,
    readonly reads: Keys,
    readonly marks: Keys,
  ) {}

  get size(): number {
    return this.writes.size + this.reads.size + this.marks.size;
  }

  keyOf(id: bigint): Key | undefined {
    return this.writes.get(id) ?? this.reads.get(id) ?? this.marks.get(id);
  }

  /** Whether two such transactions conflict over this change ID. Plain adds must not wait for each other. */
  contendsFor(id: bigint): boolean {
    return this.writes.has(id) || (this.marks.has(id) && this.reads.has(id));
  }

  /** Whether it reads this change ID or its adds, and two such transactions conflict over neither. */
  onlyReads(id: bigint): boolean {
    const ids = [id, addsId(id)];
    return ids.some((each) => this.reads.has(each)) && !ids.some((each) => this.contendsFor(each));
  }

  writeItem(out: Writer, pointer: bigint, checkpoints: number): void {
    const { writes, reads, marks } = this;
    out.u64(pointer).u8((reads.size > 0 ? 1 : 0) | (marks.size > 0 ? 2 : 0) | (checkpoints > 0 ? 4 : 0));
    if (checkpoints > 0) out.varint(checkpoints);
    out.varint(writes.size);
    if (reads.size > 0) out.varint(reads.size);
    if (marks.size > 0) out.varint(marks.size);
    for (const id of writes.keys()) out.u64(id);
    if (reads.size > 0) for (const id of reads.keys()) out.u64(id);
    if (marks.size > 0) for (const id of marks.keys()) out.u64(id);
  }
}

/** Each map is created with its first key. */
export class Changes implements Record<Kind, Map<bigint, Key> | undefined> {
  writes: Map<bigint, Key> | undefined;
  reads: Map<bigint, Key> | undefined;
  marks: Map<bigint, Key> | undefined;
  adds: Map<bigint, Key> | undefined;
  checkedAdds: Map<bigint, Key> | undefined;

  declare(kind: Kind, key: Key): void {
    const id = changeId(key);
    this[kind] ??= new Map();
    this[kind].set(id, key);
  }

  /** The lists, with the reads and marks that stand for adds. */
  toChangeSet(): ChangeSet {
    const { writes = NONE, reads = NONE, marks = NONE, adds = NONE, checkedAdds = NONE } = this;
    if (adds === NONE && checkedAdds === NONE) return new ChangeSet(writes, reads, marks);
    const allReads = new Map([...adds, ...reads]);
    const allMarks = new Map(marks);
    for (const [counter, key] of adds) {
      const id = addsId(counter);
      allMarks.set(id, key);
      if (reads.has(counter) || writes.has(counter)) allReads.set(id, key);
    }
    for (const [counter, key] of checkedAdds) allReads.set(addsId(counter), key);
    return new ChangeSet(writes, allReads, allMarks);
  }
}
