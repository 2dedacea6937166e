/// <reference lib="esnext.disposable" preserve="true" />
// Starts a throw-away server for the tests of an application.

import { spawn } from "node:child_process";
import { closeSync, mkdtempSync, openSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { delimiter, join, resolve } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { checkOptions } from "./checks.js";
import { SierraError } from "./errors.js";

const START_MS = 60_000;
const SETTINGS = { "memory.limit_bytes": 256 << 20, "segment.preallocate": "reserve" };

export interface ServerOptions {
  keyRule?: "whole-name" | "braces" | "single";
  /** Settings such as "auth.password". The user's configuration files and environment variables are ignored. */
  settings?: Record<string, string | number | boolean>;
}

export interface Server extends AsyncDisposable {
  readonly address: string;
  readonly pid: number;
  /** Kills the server and deletes its data. This also happens when Node.js exits, unless a signal kills it. */
  close(): Promise<void>;
}

/** Runs the `sierradb` on the PATH with an empty database, on a free port of 127.0.0.1. */
export async function startServer(options: ServerOptions = {}): Promise<Server> {
  checkOptions(options, ["keyRule", "settings"]);
  const { keyRule = "whole-name", settings } = options;
  const folder = mkdtempSync(join(tmpdir(), "sierradb-"));
  // The server starts in another directory, where relative entries would mean something else.
  const PATH = process.env.PATH?.split(delimiter).map((entry) => resolve(entry)).join(delimiter);
  const env: NodeJS.ProcessEnv = { HOME: folder, PATH };
  for (const [name, value] of Object.entries({ ...SETTINGS, ...settings })) {
    env[`SIERRA_${name.toUpperCase().replaceAll(".", "__")}`] = String(value);
  }
  const flags = ["--dir", "data", "--client-address", "127.0.0.1:0", "--key-rule", keyRule, "--log", "info"];
  const output = openSync(join(folder, "log"), "w");
  const child = spawn("sierradb", flags, { cwd: folder, env, stdio: ["ignore", output, output] });
  closeSync(output);
  const ended = new Promise((done) => child.on("exit", done).on("error", done));

  function remove(): void {
    process.off("exit", remove);
    if (child.pid) child.kill("SIGKILL");
    rmSync(folder, { recursive: true, force: true, maxRetries: 3 });
  }
  async function close(): Promise<void> {
    child.ref();
    if (child.pid) child.kill("SIGKILL");
    await ended;
    remove();
  }
  child.unref();
  process.on("exit", remove);

  try {
    if (!child.pid) throw new SierraError(`failed to run sierradb (${await ended}): add its directory to the PATH`);
    for (const deadline = performance.now() + START_MS; ; await sleep(5)) {
      const log = readFileSync(join(folder, "log"), "utf8");
      if (child.exitCode !== null || child.signalCode || performance.now() > deadline) {
        throw new SierraError(`failed to start the server:\n${log}`);
      }
      const address = /ready to receive connections on (\S+)\s/.exec(log)?.[1];
      if (address) return { address, pid: child.pid, close, [Symbol.asyncDispose]: close };
    }
  } catch (error) {
    await close();
    throw error;
  }
}
