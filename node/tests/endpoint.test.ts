// The variables that name the agent and its token.

import assert from "node:assert/strict";
import { mkdtempDisposableSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";

import { endpointOf, readToken } from "../src/endpoint.ts";

const TOKEN = "0123456789abcdef";

test("WEFT_AGENT has the forms that the weft command takes", () => {
  for (const [given, address, isLocal] of [
    ["", "127.0.0.1:7980", true],
    [" 7981\r", "127.0.0.1:7981", true],
    [":7981", "127.0.0.1:7981", true],
    ["HTTP://localhost:7981/weft/", "127.0.0.1:7981", true],
    ["[::1]:7981", "[::1]:7981", true],
    ["10.0.0.5:80", "10.0.0.5:80", false],
    ["127.example.com:7980", "127.example.com:7980", false],
  ] as const) {
    const endpoint = endpointOf({ WEFT_AGENT: given });
    assert.deepEqual([endpoint.address, endpoint.isLocal], [address, isLocal]);
  }
  for (const given of [
    "127.0.0.1",
    "https://a:1",
    "a:b",
    "99999",
    "user:secret@a:1",
    "a:1/?b",
    "a b",
  ]) {
    assert.throws(() => endpointOf({ WEFT_AGENT: given }), /WEFT_AGENT must be/, given);
  }
});

test("a token file is read as editors save it, and errors do not show a token", async () => {
  using directory = mkdtempDisposableSync(join(tmpdir(), "weft-"));
  const file = join(directory.path, "token");
  const endpoint = endpointOf({ WEFT_HTTP_TOKEN_FILE: file });
  assert.equal(endpoint.isLocal, false);
  const utf16 = (): Buffer => Buffer.from(`\ufeff${TOKEN}\r\n`, "utf16le");
  for (const content of [TOKEN, `\ufeff${TOKEN}\r\n`, utf16(), utf16().swap16()]) {
    writeFileSync(file, content);
    assert.equal(await readToken(endpoint), TOKEN);
  }
  writeFileSync(file, `${TOKEN} ${TOKEN}`);
  for (const it of [endpoint, endpointOf({ WEFT_HTTP_TOKEN_FILE: TOKEN })]) {
    await assert.rejects(
      readToken(it),
      ({ message }: Error) => /TOKEN_FILE/.test(message) && !message.includes(TOKEN),
    );
  }
});
