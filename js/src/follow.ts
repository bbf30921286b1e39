// Reads server-sent events, and reconnects when they fail or their pings stop.
//
// The Node.js package in `node` is built from this file too.

import { childOf } from "./util.js";

/** The maximum length of an event. A server's events stay well below it. */
const EVENT_LENGTH_MAX = 1 << 20;

type Timer = ReturnType<typeof setTimeout>;

/** The body of a response. */
export interface Reader {
  read(): Promise<{ done?: boolean; value?: Uint8Array | undefined }>;
}

/** The transport and the meaning of a stream. */
export interface Source {
  /** A connection without a ping for this long is lost. */
  silenceMaxMs: number;
  startTimer(task: () => void, milliseconds: number): Timer;
  /** Requests the events after the last one received. Reads must fail once it is aborted. */
  connect(connection: AbortController): Promise<Reader>;
  /** Handles an event, and returns whether it is a ping. */
  receive(id: string, data: string): boolean | Promise<boolean>;
  /** Returns whether the server may end the stream now, without that being a failure. */
  mayEnd(): boolean;
  /** Handles a failure, and waits until the next attempt. `failures` counts those since a ping. */
  recover(error: unknown, failures: number): Promise<unknown>;
}

/** Follows `source` until `signal` is aborted. */
export async function follow(source: Source, signal: AbortSignal): Promise<void> {
  const { silenceMaxMs } = source;
  let failures = 0;

  async function read(connection: AbortController): Promise<void> {
    let timer: Timer | undefined;
    const expire = (): void => connection.abort(new Error(`no ping for ${silenceMaxMs / 1000} s`));
    const restartTimer = (): void => {
      clearTimeout(timer);
      timer = source.startTimer(expire, silenceMaxMs);
    };
    try {
      restartTimer();
      for await (const { id, data } of readEvents(await source.connect(connection))) {
        connection.signal.throwIfAborted();
        if (await source.receive(id, data)) {
          restartTimer();
          failures = 0;
        }
      }
      if (!source.mayEnd()) {
        throw new Error("the server closed the stream");
      }
    } finally {
      clearTimeout(timer);
      connection.abort();
    }
  }

  while (!signal.aborted) {
    try {
      await read(childOf(signal));
    } catch (error) {
      if (!signal.aborted) {
        await source.recover(error, failures++);
      }
    }
  }
}

/** Parses server-sent events. `EventSource` cannot send headers or resume after a reload. */
async function* readEvents(reader: Reader): AsyncGenerator<{ id: string; data: string }> {
  const decoder = new TextDecoder();
  let rest = "";
  let id = "";
  let data = "";
  for (let chunk; !(chunk = await reader.read()).done;) {
    // A final CR may be half of a CRLF, so it waits for the next chunk.
    const lines = (rest + decoder.decode(chunk.value, { stream: true })).split(/\r\n|\n|\r(?!$)/);
    rest = lines.pop()!;
    for (const line of lines) {
      const [, field, value = ""] = /^(id|data)(?:: ?(.*))?$/s.exec(line) ?? [];
      if (field === "id") {
        id = value;
      } else if (field) {
        data += value + "\n";
      } else if (!line && data) {
        yield { id, data };
        data = "";
      }
    }
    if (rest.length + data.length > EVENT_LENGTH_MAX) {
      throw new Error("an event exceeds 1 MiB");
    }
  }
}
