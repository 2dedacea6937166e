// What several test files share: a log, a proxy that can misbehave, and certificates.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { createConnection, createServer, type AddressInfo, type Socket } from "node:net";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import type { Logger } from "sierradb";

export class Log implements Logger {
  readonly warnings: string[] = [];
  readonly errors: string[] = [];

  warn(message: string, cause: unknown): void {
    this.warnings.push(`${message}: ${cause}`);
  }

  error(message: string, cause: unknown): void {
    this.errors.push(`${message}: ${cause}`);
  }

  /** Asserts that exactly these warnings were logged since the last call. */
  expect(...patterns: RegExp[]): void {
    const warnings = this.warnings.splice(0);
    assert.equal(warnings.length, patterns.length, warnings.join("\n"));
    patterns.forEach((pattern, index) => assert.match(warnings[index]!, pattern));
  }
}

export async function eventually(condition: () => unknown): Promise<void> {
  for (const deadline = performance.now() + 30_000; !(await condition()); await sleep(10)) {
    assert.ok(performance.now() < deadline, `${condition} has not become true`);
  }
}

export function block(milliseconds: number): void {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, milliseconds);
}

export async function within(milliseconds: number, work: Promise<unknown>): Promise<void> {
  const startedAt = performance.now();
  await work;
  const elapsed = performance.now() - startedAt;
  assert.ok(elapsed < milliseconds, `it took ${elapsed} ms`);
}

interface Relay {
  /** Chooses the server of the nth connection. */
  target(count: number): string;
  /** Sees each chunk, and returns what to pass on. */
  request?(chunk: Buffer, count: number): Promise<Buffer> | Buffer;
  reply?(chunk: Buffer, count: number): Promise<Buffer> | Buffer;
}

export async function startProxy(relay: Relay): Promise<{ address: string; connections: number } & Disposable> {
  const sockets = new Set<Socket>();
  const listener = createServer((client) => {
    const count = proxy.connections++;
    const server = createConnection(Number(relay.target(count).split(":")[1]), "127.0.0.1");
    for (const [from, to, edit] of [[client, server, relay.request], [server, client, relay.reply]] as const) {
      sockets.add(from.on("error", () => {}));
      void (async () => {
        for await (const chunk of from) {
          // Small pieces let a slow edit make the connection slow, and not silent.
          for (let start = 0; start < chunk.length; start += 1 << 16) {
            const piece = chunk.subarray(start, start + (1 << 16));
            to.write(edit ? await edit(piece, count) : piece);
          }
        }
      })().catch(() => {}).finally(() => to.end());
    }
  });
  await once(listener.listen(0, "127.0.0.1"), "listening");
  const proxy = {
    address: `127.0.0.1:${(listener.address() as AddressInfo).port}`,
    connections: 0,
    [Symbol.dispose](): void {
      listener.close();
      for (const socket of sockets) socket.destroy();
    },
  };
  return proxy;
}

/** Returns the path of a file with a key and its self-signed certificate. */
export function createCertificate(cwd: string, file: string): string {
  const request =
    `req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj /CN=test -keyout ${file} -out ${file} ` +
    "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE";
  execFileSync("openssl", request.split(" "), { cwd, stdio: "pipe" });
  return join(cwd, file);
}
