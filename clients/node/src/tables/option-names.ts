// The options of each call on tables. `checkNames` makes the compiler compare each list with the type of its call's options.

import { CALL, CONNECT } from "../option-names.js";

export const OPEN = { ...CONNECT, onAttempt: true, detectNesting: true } as const;
export const READ = { ...CALL, independent: true } as const;
export const SNAPSHOT = { ...READ, lifetimeMs: true } as const;
const ATTEMPT = { ...SNAPSHOT, serializable: true, label: true, attempts: true } as const;
export const MANAGE = { ...ATTEMPT, deadlineMs: true } as const;
export const WRITE = { ...MANAGE, idempotencyKey: true } as const;
export const RUN = { ...WRITE, fingerprint: true } as const;

export const PUT = { timeToLiveMs: true } as const;
export const SINGLE_PUT = { ...PUT, ...WRITE } as const;
export const ADD = { atLeast: true, atMost: true } as const;
export const SINGLE_ADD = { ...ADD, ...WRITE } as const;
export const CREATE_TABLE = { counters: true, timeToLiveMs: true, ...MANAGE } as const;

export const RANGE = { prefix: true, start: true, end: true, limit: true } as const;
export const SINGLE_RANGE = { ...RANGE, ...READ } as const;
export const SCAN = { ...RANGE, reverse: true } as const;
export const SINGLE_SCAN = { ...SCAN, ...READ } as const;
export const PAGE = { ...SCAN, cursor: true } as const;
export const SINGLE_PAGE = { ...PAGE, ...READ } as const;

export const TABLE_PREFIX = { table: true, prefix: true } as const;
const FILTER = { tables: true, topics: true, drops: true } as const;
export const FOLLOW = { ...FILTER, holder: true, after: true, ...READ } as const;
export const CONSUME = { ...FILTER, copy: true, idleMs: true, batch: true, rebuilds: true, pieces: true, ...ATTEMPT } as const;
export const WAIT = { waitMs: true, ...READ } as const;

export const ENQUEUE = { delayMs: true } as const;
export const SINGLE_ENQUEUE = { ...ENQUEUE, ...WRITE } as const;
export const FAILED_JOBS = { limit: true, ...READ } as const;
export const WORK = {
  save: true,
  concurrency: true,
  timeLimitMs: true,
  retryPauseMs: true,
  leaseMs: true,
  idleMs: true,
  ...ATTEMPT,
} as const;
