// The state that all tabs share, and the fence that decides which values are outdated.
//
// Every change increments `seq`, and an invalidation stamps its keys and tags with it. A value has
// the `seq` at which its load began, and is outdated if its key or a tag has a later stamp. The
// same test keeps the result of an overtaken load stale.

import type { Write } from "./types.js";

/** The number of stamps to keep. Dropping one outdates all values that are older than it. */
const STAMPS_MAX = 1_000;
/** How long loads wait for a new stream, whose first events could overtake or spare them. */
export const CONNECT_WAIT_MS = 1_000;

/** The start of a session, or a logout. */
export interface Login {
  session?: string | undefined;
  /** The time, which orders the logins in the database, in `localStorage` and in tabs. */
  since: number;
}

/** The part of the state that is stored in one row, and broadcast. */
export interface StateRow extends Login {
  /** Set if a tab stored its session after the site's data was cleared. It is not restored. */
  isUnconfirmed?: boolean | undefined;
  schema: number;
  seq: number;
  /** The last change of each key and tag, oldest first. */
  stamps: Map<string, number>;
  /** Values from before this `seq` are outdated. */
  floor: number;
  /** Values from before this `seq` are deleted. */
  purged: number;
  /** An upper bound on the number of entries in the database. */
  size: number;
  /** The position of the oldest queued write. It never decreases. */
  head: number;
  /** The `seq` at which the queue last changed. */
  queueSeq: number;
  sendError?: string | undefined;
  cursor?: string | undefined;
  token?: string | undefined;
  /** The time until which the stream counts as working, or 0. */
  liveUntil: number;
  /** The time until which loads wait for a new stream to catch up, or 0. */
  waitUntil: number;
  streamError?: string | undefined;
}

export interface State<V> extends StateRow {
  /** The queued writes, oldest first. Only a write that is replaced is stored again. */
  writes: Write<V>[];
}

/** Identifies a value, or a load in flight, to the fence. */
export interface Ticket {
  key: string;
  tags: readonly string[];
  seq: number;
  /** When a loader returned the value. Absent in other entries, and in those of older releases. */
  loadedAt?: number;
}

export interface Entry<V> extends Ticket {
  value: V | undefined;
  staleAt: number;
  dropAt: number;
  /** If the stream was down when the entry was stored, the earliest time to load it again. */
  reloadAt: number;
}

/** Returns the state of an empty cache that follows `previous`. It keeps the session's `writes`. */
export function emptyState<V>(
  { session, since }: Login,
  schema: number,
  previous: State<V> | undefined,
  writes: Write<V>[],
): State<V> {
  const seq = (previous?.seq ?? 0) + 1;
  const kept = writes.filter((write) => write.session === session);
  return {
    session,
    since,
    schema,
    seq,
    stamps: new Map(),
    floor: seq,
    purged: seq,
    size: 0,
    head: (previous?.head ?? 0) + writes.length - kept.length,
    queueSeq: seq,
    writes: kept,
    liveUntil: 0,
    waitUntil: Date.now() + CONNECT_WAIT_MS,
  };
}

/** Returns a copy with the next `seq`, for a change to edit. */
export function nextState<V>(state: State<V>): State<V> {
  return { ...state, seq: state.seq + 1, stamps: new Map(state.stamps), writes: [...state.writes] };
}

/** Distinguishes keys from tags of the same name. */
function subjects(keys: readonly string[], tags: readonly string[]): string[] {
  return [...keys.map((key) => "k" + key), ...tags.map((tag) => "t" + tag)];
}

/** Records that keys and tags changed at the state's `seq`. */
export function stamp<V>(state: State<V>, keys: string[], tags: string[] = []): void {
  const { stamps } = state;
  for (const subject of subjects(keys, tags)) {
    stamps.delete(subject);
    stamps.set(subject, state.seq);
  }
  for (const [subject, seq] of [...stamps].slice(0, -STAMPS_MAX)) {
    stamps.delete(subject);
    state.floor = Math.max(state.floor, seq);
  }
}

/** Returns whether the ticket's key or one of its tags may have changed after its `seq`. */
export function isOutdated<V>({ floor, stamps }: State<V>, { key, tags, seq }: Ticket): boolean {
  return seq < floor || subjects([key], tags).some((subject) => seq < (stamps.get(subject) ?? 0));
}

/** Returns the queued write that readers of `key` see. */
export function lastWrite<V>(state: State<V>, key: string): Write<V> | undefined {
  return state.writes.findLast((write) => write.key === key);
}

/** Marks entries as stale until a new stream has caught up. */
export function beginConnecting<V>(state: State<V>): void {
  state.liveUntil = 0;
  state.waitUntil = Date.now() + CONNECT_WAIT_MS;
}
