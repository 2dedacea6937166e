import assert from "node:assert/strict";
import { test } from "node:test";
import { propagation, ROOT_CONTEXT, SpanStatusCode, trace } from "@opentelemetry/api";
import { InMemorySpanExporter, NodeTracerProvider, SimpleSpanProcessor } from "@opentelemetry/sdk-trace-node";
import { connect } from "sierradb";
import { startServer } from "sierradb/testing";
import { eventually } from "./support.js";

test("a trace follows an event from its writer to its handler", async () => {
  const exporter = new InMemorySpanExporter();
  new NodeTracerProvider({ spanProcessors: [new SimpleSpanProcessor(exporter)] }).register();
  await using server = await startServer();
  await using store = await connect(server.address, { logger: { warn() {}, error() {} } });
  const headers = { traceparent: `00-${"a".repeat(32)}-${"b".repeat(16)}-01`, tracestate: "shop=1", baggage: "user=ada" };
  const order = () =>
    trace.getTracer("shop").startActiveSpan("order", {}, propagation.extract(ROOT_CONTEXT, headers), (span) =>
      store.append("order-1", { type: "Ordered", data: {}, metadata: { own: 1 } }, { id: "1" }).finally(() => span.end()),
    );
  const receipt = await order();
  assert.deepEqual(await order(), { ...receipt, repeated: true });

  const group = await store.group("mailer", { prefix: "order-" });
  let tries = 0;
  group.start(async () => {
    if (++tries === 1) throw new RangeError("private");
    await store.transact((tx) => tx.append("mail-1", { type: "Sent", data: {} }));
  });
  await group.wait(receipt);

  const [writer, , failed, handler] = exporter.getFinishedSpans();
  assert.ok(writer && failed && handler);
  assert.deepEqual(failed.status, { code: SpanStatusCode.ERROR, message: "RangeError" });
  const attributes = { "messaging.system": "sierradb", "messaging.operation.name": "process", "messaging.operation.type": "process" };
  assert.deepEqual(failed.attributes, { ...attributes, "messaging.consumer.group.name": "mailer", "error.type": "RangeError" });
  assert.deepEqual([handler.name, handler.parentSpanContext], ["process mailer", undefined]);
  const { traceId, spanId } = writer.spanContext();
  const links = handler.links.map(({ context }) => [context.traceId, context.spanId, context.traceState?.serialize()]);
  assert.deepEqual(links, [[traceId, spanId, "shop=1"]]);
  const [ordered, sent] = await store.readAll().toArray();
  assert.deepEqual(ordered?.metadata, { own: 1, traceparent: `00-${traceId}-${spanId}-01`, tracestate: "shop=1" });
  assert.equal(trace.getSpanContext(propagation.extract(ROOT_CONTEXT, sent?.metadata))?.spanId, handler.spanContext().spanId);

  store.projection({ prefix: "order-", position: () => null }).start(() => new Promise(() => {}), { handlerTimeout: 10 });
  const projected = () => exporter.getFinishedSpans().find(({ name }) => name === "process projection");
  await eventually(projected);
  assert.deepEqual([projected()!.attributes, projected()!.links.length], [{ ...attributes, "error.type": "HandlerTimeout" }, 1]);
});
