// Hash routes, such as `#/peers?peer=web-1`. They work under any path prefix.

/** @param {string} screen @param {Record<string, string>} [params] */
export function link(screen, params) {
  return params ? `#/${screen}?${new URLSearchParams(params)}` : `#/${screen}`;
}

export function currentRoute() {
  const [, screen = "", query = ""] = /^#\/(\w*)\??(.*)$/.exec(location.hash) ?? [];
  return { screen, params: new URLSearchParams(query) };
}

/** Removes a sign-in code from the address bar and the history, and returns it. */
export function takeCode() {
  const code = new URLSearchParams(location.hash.slice(1)).get("code");
  if (code !== null) {
    history.replaceState(null, "", link("overview"));
  }
  return code;
}
