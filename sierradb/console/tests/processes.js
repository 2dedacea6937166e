// Starts real servers and consoles on free ports. Each function takes the test that cleans up after it.

import { execFileSync, spawn } from "node:child_process";
import { createSocket } from "node:dgram";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { connect, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { createClient } from "redis";

export const BINARY = resolve(process.env.SIERRADB_TEST_BINARY ?? join(import.meta.dirname, "../../../target/debug/sierradb"));

const root = mkdtempSync(join(tmpdir(), "console-"));
process.on("exit", () => rmSync(root, { recursive: true, force: true, maxRetries: 3 }));
export const folder = () => mkdtempSync(join(root, "test-"));

/** Finds a port below the ephemeral range. As in the server's tests, a UDP socket reserves it until this process ends. */
export async function freePort() {
  for (let port = 20_000; port < 32_000; port++) {
    const reservation = createSocket("udp4").bind(port, "127.0.0.1").unref();
    try {
      await once(reservation, "listening");
      const probe = createServer().listen(port, "127.0.0.1");
      await once(probe, "listening");
      await once(probe.close(), "close");
      return port;
    } catch {
      reservation.close();
    }
  }
  throw new Error("no port is free");
}

/** Runs the binary until it has printed the URL of its console. It fails with the output if the process ends first. */
export function start(t, args, settings = {}) {
  const cwd = folder();
  const env = { HOME: cwd, SIERRA_MEMORY_LIMIT_BYTES: String(256 << 20), ...settings };
  const child = spawn(BINARY, args, { cwd, env });
  const closed = once(child, "close");
  const kill = () => (child.kill("SIGKILL"), closed);
  t.after(kill);
  let output = "";
  return new Promise((ready, fail) => {
    for (const stream of [child.stdout, child.stderr]) {
      stream.on("data", (text) => {
        const url = /console .*is at (\S+)\n/.exec((output += text))?.[1];
        if (url) ready({ url, child, cwd, kill, output: () => output });
      });
    }
    closed.then(() => fail(new Error(output)));
  });
}

/** Starts a server with `--console`. `send` takes a line of simple arguments, and then any others. */
export async function startServer(t, { flags = [], settings = {}, port, dir = folder() } = {}) {
  port ??= await freePort();
  const address = `127.0.0.1:${port}`;
  const server = await start(t, ["--dir", dir, "--client-address", address, "--console=127.0.0.1:0", ...flags], settings);
  const options = { url: `redis://${address}`, password: settings.SIERRA_AUTH_PASSWORD, RESP: 3, socket: { reconnectStrategy: false } };
  const client = await createClient(options).on("error", () => {}).connect();
  const send = (line, ...others) => client.sendCommand([...line.split(" "), ...others]);
  const tool = (...args) => execFileSync(BINARY, [...args, "--server", address], { encoding: "utf8", stdio: "pipe" });
  return { ...server, address, port, dir, send, tool };
}

export function startConsole(t, server, ...flags) {
  const listen = flags.includes("--listen") ? [] : ["--listen", "127.0.0.1:0"];
  return start(t, ["console", "--server", server.address, ...listen, ...flags]);
}

/** Starts a console behind an nginx that terminates TLS and has its default settings, apart from `directives`. */
export async function startBehindNginx(t, server, { host = "127.0.0.1", directives = "", isPublic = true } = {}) {
  const [port, upstream, dir, { cert, key }] = [await freePort(), await freePort(), folder(), certificate()];
  const url = `https://${host}:${port}/`;
  const started = await startConsole(t, server, "--listen", `127.0.0.1:${upstream}`, ...(isPublic ? ["--url", url, "--behind-proxy"] : []));
  const paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map((name) => `${name}_temp_path ${dir}/${name};`);
  const site = `listen 127.0.0.1:${port} ssl; ssl_certificate ${cert}; ssl_certificate_key ${key}; location / { ${directives} proxy_pass http://127.0.0.1:${upstream}; }`;
  const settings = `daemon off; master_process off; pid ${dir}/pid; events {} http { access_log off; ${paths.join(" ")} server { ${site} } }`;
  writeFileSync(join(dir, "nginx.conf"), settings);
  // Debian installs it outside the PATH of ordinary users.
  const env = { PATH: `${process.env.PATH}:/usr/sbin` };
  const nginx = spawn("nginx", ["-e", join(dir, "log"), "-c", join(dir, "nginx.conf")], { env, stdio: "inherit" });
  await once(nginx, "spawn");
  t.after(() => nginx.kill("SIGKILL"));
  while (nginx.exitCode === null) {
    const probe = connect(port, "127.0.0.1");
    const isUp = await once(probe, "connect").then(() => true, () => false);
    probe.destroy();
    if (isUp) return { ...started, url, port };
    await sleep(20);
  }
  throw new Error("nginx did not start");
}

/** Forwards a free port to another, as an SSH tunnel does. `onData` sees each reply, and its socket, which it may pause. */
export async function startTunnel(t, host, port, onData = () => {}) {
  const tunnel = createServer((near) => {
    const far = connect(port, host);
    near.on("error", () => far.destroy()).pipe(far);
    far.on("error", () => near.destroy()).on("end", () => near.end());
    far.on("data", (bytes) => (near.write(bytes), onData(bytes, far)));
    t.after(() => [near, far].forEach((it) => it.destroy()));
  });
  await once(tunnel.listen(0, "127.0.0.1"), "listening");
  t.after(() => tunnel.close());
  return tunnel.address().port;
}

/** @param {string[]} zones The zone of each node, or none. */
export async function startCluster(t, zones = [], settings = {}) {
  const nodes = [];
  while (nodes.length < 3) {
    const role = nodes.length ? ["--join", nodes[0].address] : ["--allow-join"];
    const flags = [...role, "--mdns=false", "--cluster-address", `/ip4/127.0.0.1/tcp/${await freePort()}`];
    if (zones.length) flags.push("--node-zone", zones[nodes.length]);
    nodes.push(await startServer(t, { flags, settings }));
  }
  nodes[0].tool("cluster", "wait");
  return nodes;
}

/** Appends `count` events in one transaction. `event` returns the arguments of one. */
export function appendMany(server, count, event) {
  return server.send("EWRITE *", ...Array.from({ length: count }, (_, number) => ["EVENT", ...event(number)]).flat());
}

/** Parks the first stream of a new group. */
export async function park(server, group, reason, ...filter) {
  await server.send("EGROUP CREATE", group, "FROM", "0", ...filter);
  const { partition, delivery, events } = await server.send("EGROUP READ", group, "worker-1", "BLOCK", "20000");
  await server.send("EGROUP PARK", group, ...[partition, delivery, events[0].partition_sequence].map(String), reason);
}

/** Creates a certificate for 127.0.0.1 that is valid for five days. */
export function certificate() {
  const [cert, key] = ["cert.pem", "key.pem"].map((name) => join(folder(), name));
  const options =
    "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -days 5 -subj /CN=test " +
    "-addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1";
  execFileSync("openssl", [...options.split(" "), "-keyout", key, "-out", cert], { stdio: "pipe" });
  return { cert, key };
}
