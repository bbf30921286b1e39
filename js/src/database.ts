// Promise wrappers for IndexedDB, and the layout of a store's database.
//
// One object store holds the entries under their keys, and the state under the number 0.

import type { State } from "./state.js";

/** The version of the layout and of the rows in it. */
const FORMAT = 1;
const TABLE = "rows";
export const STATE_KEY = 0;
/** Some browsers never answer an `open` request. */
const OPEN_TIMEOUT_MS = 10_000;

/**
 * `strict` waits for the disk. `relaxed` survives a crash of the browser, but not of the system.
 */
export type Mode = "readonly" | "relaxed" | "strict";

/** Waits for a request. */
export function result<T>(request: IDBRequest): Promise<T> {
  return new Promise((resolve, reject) => {
    request.onsuccess = () => resolve(request.result as T);
    request.onerror = () => reject(request.error!);
  });
}

/** Opens or creates a database. It closes when another tab deletes or upgrades it. */
export function openDatabase(name: string): Promise<IDBDatabase> {
  return new Promise((resolve, reject) => {
    const request = indexedDB.open(name, FORMAT);
    request.onupgradeneeded = () =>
      request.result.createObjectStore(TABLE).createIndex("dropAt", "dropAt");
    result<IDBDatabase>(request).then((database) => {
      database.onversionchange = () => database.close();
      resolve(database);
    }, reject);
    setTimeout(reject, OPEN_TIMEOUT_MS, new Error("IndexedDB timed out"));
  });
}

/**
 * Runs `body` with the stored state, and resolves once the transaction has committed. `body` may
 * await only requests of this transaction.
 */
export function transact<V, T>(
  database: IDBDatabase,
  mode: Mode,
  body: (rows: IDBObjectStore, state: State<V> | undefined) => T | Promise<T>,
): Promise<T> {
  return new Promise((resolve, reject) => {
    const transaction =
      mode === "readonly"
        ? database.transaction(TABLE)
        : database.transaction(TABLE, "readwrite", { durability: mode });
    const rows = transaction.objectStore(TABLE);
    const value = result<State<V> | undefined>(rows.get(STATE_KEY)).then((state) => {
      if (state !== undefined && !(state.stamps instanceof Map && Array.isArray(state.writes))) {
        throw new Error("the database is corrupt");
      }
      return body(rows, state);
    });
    transaction.oncomplete = () => resolve(value);
    transaction.onabort = () => reject(transaction.error!);
    value
      .catch((error: Error) => {
        reject(error);
        // Throws if the transaction has already ended.
        transaction.abort();
      })
      .catch(reject);
  });
}
