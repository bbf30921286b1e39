import { defineConfig } from "vitest/config";

// Only a failing test waits this long, so the limits allow for a very busy machine.
export default defineConfig({
  test: {
    testTimeout: 240_000,
    hookTimeout: 240_000,
    expect: { poll: { timeout: 90_000, interval: 10 } },
    restoreMocks: true,
    unstubGlobals: true,
    maxWorkers: 2,
    projects: [
      { extends: true, test: { name: "main" } },
      {
        extends: true,
        test: {
          name: "firefox",
          include: ["tests/{example,faults,quota,roles,sessions}.test.ts"],
          env: { WEFT_BROWSER: "firefox" },
        },
      },
      {
        extends: true,
        test: {
          name: "webkit",
          include: ["tests/{faults,roles,sessions}.test.ts"],
          env: { WEFT_BROWSER: "webkit" },
        },
      },
    ],
  },
});
