// An immutable set of pointers: a B-tree of 256-bit chunks. A delta copies only the paths to its chunks.

import { malformed, type Reader, unzigzag } from "./wire.js";

const FAN_OUT = 32;
const CHUNK_MAX = 2n ** 56n - 1n;
export const GOLDEN = 0x9e3779b97f4a7c15n;

/** A chunk, which has `words`, or a branch, which has `children`. */
interface Node {
  /** The number of its first chunk. */
  readonly key: bigint;
  /** Eight words of 32 bits. None in a delta's chunk that is empty now. */
  readonly words: readonly number[] | undefined;
  readonly children: readonly Node[] | undefined;
  /** Computed on demand: few snapshots carry a digest, and most chunks are replaced before one does. */
  digest: bigint | undefined;
}

/** The root of the tree, or `undefined` for the empty set. */
export type PointerSet = Node | undefined;

export function contains(set: PointerSet, pointer: bigint): boolean {
  if (set === undefined) return false;
  const key = pointer >> 8n;
  let node = set;
  while (node.children !== undefined) {
    const { children } = node;
    let low = 0;
    for (let high = children.length; high - low > 1;) {
      const middle = (low + high) >> 1;
      if ((children[middle] as Node).key <= key) low = middle;
      else high = middle;
    }
    node = children[low] as Node;
  }
  if (node.key !== key) return false;
  const bit = Number(pointer & 255n);
  return (((node.words?.[bit >> 5] ?? 0) >>> (bit & 31)) & 1) === 1;
}

export function digestOf(set: PointerSet): bigint {
  if (set === undefined) return 0n;
  if (set.digest !== undefined) return set.digest;
  let digest = 0n;
  for (const child of set.children ?? []) digest ^= digestOf(child);
  for (const [index, word] of (set.words ?? []).entries()) {
    for (let rest = word; rest !== 0; rest &= rest - 1) digest ^= mix((set.key << 8n) + BigInt(32 * index + 31 - Math.clz32(rest & -rest)));
  }
  set.digest = digest;
  return digest;
}

function mix(pointer: bigint): bigint {
  let x = BigInt.asUintN(64, pointer + GOLDEN);
  x = BigInt.asUintN(64, (x ^ (x >> 30n)) * 0xbf58476d1ce4e5b9n);
  x = BigInt.asUintN(64, (x ^ (x >> 27n)) * 0x94d049bb133111ebn);
  return x ^ (x >> 31n);
}

/** Reads the chunks of a delta, in ascending order. */
export function readChunks(reader: Reader, readPointer: bigint): Node[] {
  const chunks: Node[] = [];
  let key: bigint | undefined;
  for (let header = reader.anyVarint(); header !== 0; header = reader.anyVarint()) {
    if (header < 4) throw malformed("a repeated chunk");
    const form = typeof header === "number" ? header % 4 : Number(header & 3n);
    const distance = typeof header === "number" ? (header - form) / 4 : header >> 2n;
    if (key !== undefined) key += BigInt(distance);
    else key = (readPointer >> 8n) + unzigzag(typeof distance === "number" ? distance - 1 : distance - 1n);
    if (key < 0n || key > CHUNK_MAX) throw malformed("a chunk outside the range of pointers");
    chunks.push({ key, words: readWords(reader, form), children: undefined, digest: undefined });
  }
  return chunks;
}

function readWords(reader: Reader, form: number): number[] | undefined {
  if (form === 0) return undefined;
  const words = [0, 0, 0, 0, 0, 0, 0, 0];
  if (form === 1) {
    const bit = reader.u8();
    words[bit >> 5] = 1 << (bit & 31);
    return words;
  }
  for (let present = form === 2 ? reader.u32() | 0 : -1; present !== 0; present &= present - 1) {
    const byte = 31 - Math.clz32(present & -present);
    words[byte >> 2] = (words[byte >> 2] ?? 0) | (reader.u8() << (8 * (byte & 3)));
  }
  return words;
}

/** The set with these chunks replaced. */
export function withChunks(set: PointerSet, chunks: readonly Node[]): PointerSet {
  if (chunks.length === 0) return set;
  let level = merge(set === undefined ? [] : (set.children ?? [set]), chunks);
  while (level.length > 1) level = branches(level);
  let root = level[0];
  while (root?.children?.length === 1) root = root.children[0];
  return root;
}

/** Applies chunks to siblings. Sparse branches are not joined: the tree is never higher than it was at its largest. */
function merge(nodes: readonly Node[], chunks: readonly Node[]): Node[] {
  const merged: Node[] = [];
  let next = 0;
  if (nodes[0]?.children === undefined) {
    for (const chunk of chunks) {
      for (let node = nodes[next]; node !== undefined && node.key <= chunk.key; node = nodes[++next]) {
        if (node.key !== chunk.key) merged.push(node);
      }
      if (chunk.words !== undefined) merged.push(chunk);
    }
    while (next < nodes.length) merged.push(nodes[next++] as Node);
    return merged;
  }
  for (const [index, node] of nodes.entries()) {
    const first = next;
    const end = nodes[index + 1]?.key ?? CHUNK_MAX + 1n;
    while (next < chunks.length && (chunks[next] as Node).key < end) next++;
    if (next === first) merged.push(node);
    else for (const branch of branches(merge(node.children ?? [], chunks.slice(first, next)))) merged.push(branch);
  }
  return merged;
}

/** Groups siblings into as few branches as possible, of equal size. */
function branches(nodes: readonly Node[]): Node[] {
  const size = Math.ceil(nodes.length / Math.ceil(nodes.length / FAN_OUT));
  const result: Node[] = [];
  for (let at = 0; at < nodes.length; at += size) {
    result.push({ key: (nodes[at] as Node).key, words: undefined, children: nodes.slice(at, at + size), digest: undefined });
  }
  return result;
}
