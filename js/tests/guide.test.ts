// Type-checks the documentation's snippets against the built package.

import { fileURLToPath } from "node:url";

import ts from "typescript";
import { expect, test } from "vitest";

import { SNIPPETS } from "./support/guide.js";

/** The names that the snippets leave to the application, or to an earlier snippet. */
const CONTEXT = `
declare global {
  interface Note { text: string; version: string }
  const userId: string, user: string, note: Note;
  function show(note: Note | undefined, stale: boolean): void;
  function showUnsaved(note: Note | undefined): void;
  function showError(error: unknown): void;
  const createStore: typeof import("weft-browser").createStore;
  const queryClient: import("@tanstack/query-core").QueryClient;
  const Relay: typeof import("../example/relay.js").Relay;
  const request: import("node:http").IncomingMessage, response: import("node:http").ServerResponse;
}`;
const MISTAKE = `createStore({ name: 7 });`;

test("snippets type-check, and a mistake does not", () => {
  expect(SNIPPETS.length).toBeGreaterThanOrEqual(5);
  const files = new Map(
    [CONTEXT, MISTAKE, ...SNIPPETS].map((code, index) => [
      fileURLToPath(new URL(`snippet-${index}.ts`, import.meta.url)),
      code,
    ]),
  );
  const options = { strict: true, allowJs: true, module: ts.ModuleKind.NodeNext, types: ["node"] };
  const host = ts.createCompilerHost(options);
  host.readFile = (path) => files.get(path) ?? ts.sys.readFile(path);
  const program = ts.createProgram([...files.keys()], options, host);
  const problems = [...files].flatMap(([path, code]) => {
    const file = program.getSourceFile(path);
    return [...program.getSyntacticDiagnostics(file), ...program.getSemanticDiagnostics(file)].map(
      ({ messageText }) => [code, ts.flattenDiagnosticMessageText(messageText, "\n")],
    );
  });
  expect(problems).toEqual([[MISTAKE, expect.stringContaining("not assignable")]]);
});
