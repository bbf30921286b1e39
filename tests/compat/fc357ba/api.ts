// The exports of weft-browser at fc357ba. This compiles only while they remain compatible.

import * as main from "weft-browser";
import * as events from "weft-browser/events";

interface Position {
  cursor: string;
  token: string;
}

type InvalidationEvent =
  | ({ type: "invalidate"; keys: string[]; tags: string[] } & Position)
  | ({ type: "reset" | "ping" } & Position)
  | { type: "lost"; error: unknown };

interface WatchOptions {
  cursor?: string | undefined;
  token?: string | undefined;
  headers?: HeadersInit | (() => HeadersInit | Promise<HeadersInit>);
  credentials?: RequestCredentials;
  signal?: AbortSignal;
}

interface StoreOptions<V> extends Pick<WatchOptions, "headers" | "credentials"> {
  name: string;
  events?: string | URL;
  schema?: number;
  maxEntries?: number;
  maxWrites?: number;
  ttl?: number;
  staleFor?: number;
  send?: (write: Write<V>, context: { signal: AbortSignal }) => Promise<SendResult<V>>;
  onConflict?: (write: Write<V>, current: V | undefined) => V | undefined | Promise<V | undefined>;
  onDiscard?: (write: Write<V>, reason: "conflict" | "rejected" | "logout") => void;
}

interface EntryOptions {
  tags?: readonly string[];
  ttl?: number;
}

interface Snapshot<V> {
  value: V | undefined;
  stale: boolean;
  pending: boolean;
}

interface Loaded<V> extends Snapshot<V> {
  refreshing?: Promise<Snapshot<V>>;
}

type Loader<V> = (context: {
  signal: AbortSignal;
  headers: Record<string, string>;
}) => Promise<V | undefined>;

interface Write<V> {
  id: string;
  key: string;
  value: V | undefined;
  base: V | undefined;
  tags: readonly string[];
  session: string;
  schema: number;
  merges: number;
}

type SendResult<V> =
  | { status: "saved" | "conflict"; value: V | undefined }
  | { status: "rejected"; value?: undefined };

interface Status {
  session: string | undefined;
  storage: "indexeddb" | "memory";
  storageError: string | undefined;
  live: boolean;
  streamError: string | undefined;
  pendingWrites: number;
  sendError: string | undefined;
}

interface Store<V> {
  readonly status: Status;
  init(session: string): Promise<void>;
  restoreSession(): Promise<string | undefined>;
  logout(): Promise<void>;
  close(): Promise<void>;
  peek(key: string): Snapshot<V> | undefined;
  get(key: string): Promise<Snapshot<V> | undefined>;
  load(key: string, loader: Loader<V>, options?: EntryOptions): Promise<Loaded<V>>;
  set(key: string, value: V, options?: EntryOptions): Promise<void>;
  delete(key: string): Promise<void>;
  purge(): Promise<void>;
  mutate(
    key: string,
    value: V | undefined,
    options?: { base?: V | undefined; tags?: readonly string[] },
  ): Promise<void>;
  subscribe(key: string, listener: () => void): () => void;
  subscribe(listener: () => void): () => void;
  onStatus(listener: (status: Status) => void): () => void;
}

type Watch = (
  url: string | URL,
  listener: (event: InvalidationEvent) => unknown,
  options?: WatchOptions,
) => () => void;

main.createStore satisfies <V = unknown>(options: StoreOptions<V>) => Store<V>;
main.watchInvalidations satisfies Watch;
events.watchInvalidations satisfies Watch;
events.SILENCE_MAX_MS satisfies number;

// Assignability alone would miss the removal of an optional field.
type HasFields<Now, Then> = keyof Then extends keyof Now ? true : false;
type Accepts<Now, Then> = [Then] extends [Now] ? HasFields<Now, Then> : false;
type Provides<Now, Then> = [Now] extends [Then] ? HasFields<Now, Then> : false;
type V = { name: string };

true satisfies Accepts<main.EntryOptions, EntryOptions>;
true satisfies Accepts<main.Loader<V>, Loader<V>>;
true satisfies Accepts<main.SendResult<V>, SendResult<V>>;
true satisfies Accepts<main.StoreOptions<V>, StoreOptions<V>>;
true satisfies Accepts<main.WatchOptions, WatchOptions>;
true satisfies Accepts<events.WatchOptions, WatchOptions>;
true satisfies Provides<main.InvalidationEvent, InvalidationEvent>;
true satisfies Provides<main.Loaded<V>, Loaded<V>>;
true satisfies Provides<main.Snapshot<V>, Snapshot<V>>;
true satisfies Provides<main.Status, Status>;
true satisfies Provides<main.Store<V>, Store<V>>;
true satisfies Provides<main.Write<V>, Write<V>>;
true satisfies Provides<events.InvalidationEvent, InvalidationEvent>;
true satisfies Provides<events.Position, Position>;
