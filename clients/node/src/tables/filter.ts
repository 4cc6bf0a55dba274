// The part of the feed that a follower or a consumer asks the server for.

import * as check from "../arguments.js";
import { InvalidArgumentError } from "../errors.js";
import { checkNames } from "../option-names.js";
import type { Key } from "../types.js";
import type { Writer } from "../wire.js";
import * as arg from "./arguments.js";
import * as names from "./option-names.js";
import type { FeedFilter, TablePrefix } from "./types.js";

export const FollowFlag = { drops: 1, noCopy: 2, pieces: 4 } as const;
const SelectorKind = { bytes: 0, tuple: 1, topic: 2 } as const;
const SELECTORS_MAX = 256;

interface Selector {
  readonly kind: number;
  /** The table or the topic. */
  readonly name: string;
  readonly prefix?: Key;
}

/** The further fields of every extended Follow. */
export interface Filter {
  readonly flags: number;
  readonly selectors: readonly Selector[];
}

export const EVERYTHING: Filter = { flags: 0, selectors: [] };

/** Checks the options. Returns nothing if they ask for no more than a plain Follow does. */
export function filterOf({ tables, topics, drops }: FeedFilter): Filter | undefined {
  const flags = check.flag("drops", drops) ? FollowFlag.drops : 0;
  if (tables === undefined && topics === undefined) return flags === 0 ? undefined : { flags, selectors: [] };
  const ofTables = tables === undefined ? [] : check.array("tables", tables).map(tableSelector);
  const ofTopics = topics === undefined ? [] : check.array("topics", topics).map(topicSelector);
  const selectors = [...ofTables, ...ofTopics];
  // The server would take no selectors for everything.
  if (selectors.length === 0) throw new InvalidArgumentError("the filter is empty: name a table or a topic, or leave out both options");
  if (selectors.length > SELECTORS_MAX) {
    throw new InvalidArgumentError(`the filter has ${selectors.length} items, and the limit is ${SELECTORS_MAX}: use shorter prefixes`);
  }
  return { flags, selectors };
}

function tableSelector(item: unknown): Selector {
  if (typeof item === "string") return { kind: SelectorKind.bytes, name: arg.name("table", item), prefix: "" };
  arg.fields(item, "{ table, prefix }", "an item of tables that is no name");
  checkNames("an item of tables", item as TablePrefix, names.TABLE_PREFIX);
  const { table, prefix = "" } = item as TablePrefix;
  const kind = Array.isArray(prefix) ? SelectorKind.tuple : SelectorKind.bytes;
  return { kind, name: arg.name("table", table), prefix: arg.key(prefix, "prefix") };
}

function topicSelector(topic: unknown): Selector {
  return { kind: SelectorKind.topic, name: arg.name("topic", topic) };
}

export function writeFilter(out: Writer, { flags, selectors }: Filter): void {
  out.u8(flags).varint(selectors.length);
  for (const { kind, name, prefix } of selectors) {
    out.u8(kind).text(name);
    if (prefix !== undefined) out.blob(prefix);
  }
}
