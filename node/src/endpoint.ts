// Finds the agent through the variables that the `weft` command reads.

import { readFile } from "node:fs/promises";

export interface Endpoint {
  url: URL;
  /** The host and port, as the agent names its local socket. */
  address: string;
  /** Whether requests go to that socket, where the agent's own user needs no token. */
  isLocal: boolean;
  token: string | undefined;
  tokenFile: string | undefined;
}

/** Throws if `WEFT_AGENT` is not `[http://]HOST:PORT[/PATH]`, `:PORT` or `PORT`. */
export function endpointOf(env: NodeJS.ProcessEnv): Endpoint {
  const given = env.WEFT_AGENT?.trim() || "7980";
  const rest = given.replace(/^http:\/\//i, "").replace(/^:?(?=\d+(\/|$))/, "127.0.0.1:");
  const url = /^[^/]+:\d+(\/|$)/.test(rest) ? URL.parse(`http://${rest}`) : null;
  if (!url || url.username || url.password || url.search || url.hash) {
    throw new TypeError(
      "weft: WEFT_AGENT must be http://HOST:PORT, HOST:PORT or a port, such as localhost:7980",
    );
  }
  const host = url.hostname === "localhost" ? "127.0.0.1" : url.hostname;
  const tokenFile = env.WEFT_HTTP_TOKEN_FILE || undefined;
  const token = env.WEFT_HTTP_TOKEN?.trim() || undefined;
  const isLocal = !tokenFile && !token && /^(127(\.\d+){3}|\[::1\])$/.test(host);
  return { url, address: `${host}:${url.port || 80}`, isLocal, token, tokenFile };
}

/** Returns the bearer token, if any. The file is read for each request, so it can be replaced. */
export async function readToken({ token, tokenFile }: Endpoint): Promise<string | undefined> {
  if (tokenFile) {
    const bytes = await readFile(tokenFile).catch(({ code }: NodeJS.ErrnoException) => {
      // The message would show a token that was given instead of a path.
      throw new Error(
        `cannot read the file in WEFT_HTTP_TOKEN_FILE (${code}); check its path and permissions`,
      );
    });
    const encoding = { 0xff: "utf-16le", 0xfe: "utf-16be" }[bytes[0] ?? 0];
    token = new TextDecoder(encoding).decode(bytes).trim();
  }
  if (token !== undefined && !/^[!-~]{16,1024}$/.test(token)) {
    const source = tokenFile ? "the file in WEFT_HTTP_TOKEN_FILE" : "WEFT_HTTP_TOKEN";
    throw new Error(`${source} must have 16 to 1,024 printable ASCII characters and no spaces`);
  }
  return token;
}
