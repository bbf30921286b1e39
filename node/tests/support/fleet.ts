// Three hosts in network namespaces, each with an agent, and a PostgreSQL server for all of them.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { chownSync, globSync, mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";

import pg from "pg";

import { Child, eventually, run, setting } from "./processes.ts";

const NOBODY = 65_534;
export const HOSTS = [0, 1, 2];

/** Starts a process that holds a network namespace. Returns the prefix of commands that run there. */
export async function namespace(): Promise<{ holder: Child; enter: string[] }> {
  const holder = new Child(["unshare", "--net", "cat"]);
  await holder.ask("0");
  return { holder, enter: ["nsenter", `--net=/proc/${holder.process.pid}/ns/net`] };
}

/** Creates a host for commands with fixed ports. Returns a function that runs one there in `cwd`. */
export async function newHost(
  started: AsyncDisposableStack,
  cwd: string,
): Promise<(command: string) => Child> {
  const { holder, enter } = await namespace();
  started.use(holder);
  const PATH = [dirname(setting("WEFT")), dirname(process.execPath), process.env.PATH].join(":");
  const shell = (command: string): Child =>
    new Child([...enter, "sh", "-c", command], { cwd, env: { PATH } });
  await shell("ip link set lo up").output();
  return shell;
}

export class Fleet {
  readonly agents: Child[] = [];
  readonly #directory = mkdtempSync(join(tmpdir(), "weft-"));
  readonly #url = postgresUrl(this.#directory);
  readonly #mesh = {
    WEFT_SEED: "10.97.0.1,10.97.0.2,10.97.0.3",
    WEFT_KEY: randomBytes(32).toString("hex"),
  };
  readonly #started = new AsyncDisposableStack();
  readonly #enter: string[][] = [];
  #enterSwitch: string[] = [];
  readonly db = new pg.Pool({ connectionString: this.#url });

  async start(): Promise<void> {
    this.#started.defer(() => rmSync(this.#directory, { recursive: true }));
    await Promise.all([this.#startPostgres(), this.#connectHosts()]);
    const table = 'table = "public.orders"\nnamespace = "orders"\nkeys = ["{id}"]';
    writeFileSync(this.#config, `[[source]]\nurl = "${this.#url}"\n[[source.table]]\n${table}\n`);
    const triggers = await this.weft(0, "source", "sql", "--config", this.#config);
    writeFileSync(`${this.#config}.sql`, triggers);
    await run([postgres("psql"), "-v", "ON_ERROR_STOP=1", "-f", `${this.#config}.sql`, this.#url]);
    HOSTS.forEach((host) => this.startAgent(host));
    await eventually(() => this.weft(0, "wait", "--members", "3", "--ready"));
  }

  /** The first host's agent follows the table `orders`. */
  startAgent(host: number): void {
    const flags = ["--name", `agent-${host}`, ...(host === 0 ? ["--config", this.#config] : [])];
    this.agents[host] = this.#spawn(host, [setting("WEFT"), "agent", ...flags], this.#mesh);
  }

  /** Starts a Node.js worker, which has no setting of Weft. */
  node(host: number, env: Record<string, string> = {}): Child {
    return this.#spawn(host, [process.execPath, "worker.ts"], env);
  }

  python(host: number): Child {
    const env = { ...this.#mesh, WEFT_RUNTIME_DIR: this.#directory };
    return this.#spawn(host, [setting("WEFT_PYTHON"), "worker.py"], env);
  }

  rust(host: number): Child {
    return this.#spawn(host, [setting("WEFT_RUST_PEER")], this.#mesh);
  }

  weft(host: number, ...args: string[]): Promise<string> {
    return run([...this.#enter[host]!, setting("WEFT"), ...args]);
  }

  /** Cuts or restores a host's link to the others. It still reaches the database. */
  async link(host: number, state: "nomaster" | "master bridge"): Promise<void> {
    await run([...this.#enterSwitch, "sh", "-c", `ip link set port${host} ${state}`]);
  }

  stop(): Promise<void> {
    return this.#started.disposeAsync();
  }

  get #config(): string {
    return join(this.#directory, "weft.toml");
  }

  #spawn(host: number, command: string[], env: Record<string, string>): Child {
    const options = { cwd: setting("WEFT_APP"), env: { DATABASE_URL: this.#url, ...env } };
    return this.#started.use(new Child([...this.#enter[host]!, ...command], options));
  }

  async #connectHosts(): Promise<void> {
    const { holder, enter } = await namespace();
    this.#started.use(holder);
    this.#enterSwitch = enter;
    await run([...enter, "sh", "-ec", "ip link add bridge type bridge; ip link set bridge up"]);
    for (const host of HOSTS) {
      const { holder, enter } = await namespace();
      this.#enter.push(enter);
      const pair = `port${host} up type veth peer name eth0 netns ${this.#started.use(holder).process.pid}`;
      await run([...this.#enterSwitch, "sh", "-c", `ip link add ${pair}`]);
      await this.link(host, "master bridge");
      const address = `ip address add 10.97.0.${host + 1}/24 dev eth0`;
      await run([...enter, "sh", "-ec", `${address}; ip link set eth0 up; ip link set lo up`]);
    }
  }

  async #startPostgres(): Promise<void> {
    await startPostgres(this.#started, this.#directory, this.db);
    for (const table of ["users", "orders"]) {
      await this.db.query(`
        CREATE TABLE ${table} (id integer PRIMARY KEY, version integer NOT NULL DEFAULT 0);
        INSERT INTO ${table} SELECT generate_series(1000, 1999)`);
    }
  }
}

export function postgresUrl(directory: string): string {
  return `postgres://postgres@${encodeURIComponent(`${directory}/db`)}/postgres`;
}

/** Starts the server of `db`. It has only a Unix socket, which every namespace reaches. */
export async function startPostgres(
  started: AsyncDisposableStack,
  directory: string,
  db: pg.Pool,
): Promise<void> {
  const data = join(directory, "db");
  await run(["chmod", "755", directory]);
  mkdirSync(data);
  chownSync(data, NOBODY, NOBODY);
  const options = { cwd: data, uid: NOBODY };
  await run(
    [postgres("initdb"), "--no-sync", "--username=postgres", "--auth=trust", data],
    options,
  );
  const flags = ["-D", data, "-k", data, "-h", "", "-F", "-N", "300"];
  const server = new Child([postgres("postgres"), ...flags], options);
  started.defer(() => server.stop("SIGINT"));
  started.defer(() => db.on("error", () => undefined).end());
  await eventually(() => db.query("SELECT 1"));
}

function postgres(program: string): string {
  const directory = process.env.POSTGRES_BIN ?? globSync("/usr/lib/postgresql/*/bin").sort().at(-1);
  assert.notEqual(directory, "", "POSTGRES_BIN is empty");
  return directory ? join(directory, program) : program;
}
