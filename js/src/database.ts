// Promise wrappers for IndexedDB, and the layout of a store's database.
//
// The table `rows` holds the entries under their keys, and the state under the number 0. The table
// `writes` holds each queued write under its position. Format 1 kept the writes in the state's row.

import type { State, StateRow } from "./state.js";
import type { Write } from "./types.js";
import { withTimeout } from "./util.js";

/** The version of the layout and of the rows in it. */
const FORMAT = 2;
export const TABLES = ["rows", "writes"];
const SCRATCH = "weft-scratch";
const STATE_KEY = 0;
/** Some browsers never answer a request, and a frozen tab can block one. */
export const TIMEOUT_MS = 10_000;

/**
 * `strict` waits for the disk. `relaxed` survives a crash of the browser, but not of the system.
 */
export type Mode = "readonly" | "relaxed" | "strict";

export type Tables = [rows: IDBObjectStore, writes: IDBObjectStore];

export interface WriteRow<V> {
  position: number;
  /** The state's `seq` when this row last changed. */
  seq: number;
  write: Write<V>;
}

/** Waits for a request. */
export function result<T>(request: IDBRequest): Promise<T> {
  return new Promise((resolve, reject) => {
    request.onsuccess = () => resolve(request.result as T);
    request.onerror = () => reject(request.error!);
  });
}

/** Opens, creates or upgrades a database. It closes when another tab deletes or upgrades it. */
export function openDatabase(name: string): Promise<IDBDatabase> {
  return withTimeout("IndexedDB", TIMEOUT_MS, async () => {
    const request = indexedDB.open(name, FORMAT);
    let upgrade: IDBTransaction | null | undefined;
    // A full quota admits no rows, so `writeState` moves the writes of format 1.
    request.onupgradeneeded = ({ oldVersion }) => {
      upgrade = request.transaction;
      if (!oldVersion) {
        request.result.createObjectStore("rows").createIndex("dropAt", "dropAt");
      }
      request.result.createObjectStore("writes").createIndex("seq", "seq");
    };
    const database = await result<IDBDatabase>(request).catch((error: Error) => {
      // The request reports only that the upgrade was aborted.
      throw upgrade?.error ?? error;
    });
    database.onversionchange = () => database.close();
    return database;
  });
}

/** Resolves also if the deletion fails. The next claim then finds the database again. */
export function deleteDatabase(name: string): Promise<unknown> {
  const request = () => result(indexedDB.deleteDatabase(name));
  return withTimeout("IndexedDB", TIMEOUT_MS, request).catch(() => undefined);
}

/**
 * Makes Chromium flush its log and remove obsolete files, as it does when any database is deleted.
 * A deleted database frees all its space only with a flush before it, and some after it.
 */
export async function flush(): Promise<void> {
  await openDatabase(SCRATCH).catch(() => undefined);
  await deleteDatabase(SCRATCH);
}

/**
 * Runs `body`, and resolves once the transaction has committed. `body` may await only requests of
 * this transaction.
 */
export function transact<T>(
  database: IDBDatabase,
  mode: Mode,
  body: (tables: Tables) => Promise<T>,
): Promise<T> {
  return withTimeout("IndexedDB", TIMEOUT_MS, async (signal) => {
    const transaction =
      mode === "readonly"
        ? database.transaction(TABLES)
        : database.transaction(TABLES, "readwrite", { durability: mode });
    signal.onabort = () => {
      try {
        transaction.abort();
      } catch {
        // It has already ended.
      }
    };
    const committed = new Promise((resolve, reject) => {
      transaction.oncomplete = resolve;
      transaction.onabort = () => reject(transaction.error!);
    });
    const tables = TABLES.map((name) => transaction.objectStore(name)) as Tables;
    const [value] = await Promise.all([body(tables), committed]).catch((error: Error) => {
      if (isQuotaError(error)) {
        // Firefox uses the next transaction to reclaim space, and lets it store nothing.
        database.transaction(TABLES, "readwrite");
      }
      // Once one request has failed, the others report only that they were aborted.
      throw transaction.error ?? error;
    });
    return value;
  });
}

/**
 * Returns the state, unless it is missing or corrupt. Reads only the writes that have changed since
 * the earlier state `known`.
 */
export async function readState<V>(
  [rows, table]: Tables,
  known?: State<V>,
): Promise<State<V> | undefined> {
  const row = await result<StateRow | undefined>(rows.get(STATE_KEY));
  if (!(row?.stamps instanceof Map && row.seq >= (known?.seq ?? 0))) {
    return;
  }
  if (!row.queueSeq) {
    // The row has format 1.
    return { ...(row as State<V>), since: 0, head: 0 };
  }
  const writes = known?.writes.slice(row.head - known.head) ?? [];
  if (row.queueSeq !== known?.queueSeq) {
    const changed = table.index("seq").getAll(IDBKeyRange.lowerBound(known?.seq ?? 0, true));
    for (const { position, write } of await result<WriteRow<V>[]>(changed)) {
      writes[position - row.head] = write;
    }
  }
  return { ...row, writes };
}

/** Stores the state, and the writes in which it differs from the stored state `before`. */
export function writeState<V>([rows, table]: Tables, state: State<V>, before?: State<V>): void {
  const { head, seq } = state;
  // Format 1 has no rows of writes yet.
  before = before?.queueSeq ? before : undefined;
  if (head !== before?.head) {
    table.delete(IDBKeyRange.upperBound(before ? head : Infinity, true));
    state.queueSeq = seq;
  }
  state.writes.forEach((write, index) => {
    const position = head + index;
    if (write !== before?.writes[position - before.head]) {
      table.put({ position, seq, write } satisfies WriteRow<V>, position);
      state.queueSeq = seq;
    }
  });
  rows.put({ ...state, writes: undefined }, STATE_KEY);
}

/**
 * Tries to delete the entries of a database of either format, and keeps the state. Returns `false`
 * if the database is missing or unusable. `true` does not promise that there is room now.
 */
export function deleteEntries(name: string): Promise<boolean> {
  return withTimeout("IndexedDB", TIMEOUT_MS, async () => {
    const request = indexedDB.open(name);
    request.onupgradeneeded = () => request.transaction!.abort();
    const database = await result<IDBDatabase>(request);
    const remove = (): Promise<unknown> =>
      new Promise((resolve) => {
        const transaction = database.transaction("rows", "readwrite");
        // All strings sort after the state's key.
        transaction.objectStore("rows").delete(IDBKeyRange.lowerBound(""));
        transaction.oncomplete = transaction.onabort = resolve;
      });
    // Firefox needs space even to delete, except in the transaction that follows a quota error.
    await remove()
      .then(remove)
      .finally(() => database.close());
    return true;
  }).catch(() => false);
}

export function isQuotaError(error: unknown): boolean {
  return String(error).startsWith("QuotaExceededError");
}
