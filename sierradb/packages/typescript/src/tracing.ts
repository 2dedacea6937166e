// Carries the W3C trace context from writers to handlers, if OpenTelemetry is installed.
// The global propagator is not used, because it would also store baggage, which can contain personal data.

import type * as OpenTelemetry from "@opentelemetry/api";
import { errorType } from "./errors.js";
import type { Event } from "./types.js";

const TRACEPARENT = /^(?!ff)[\da-f]{2}-([\da-f]{32})-([\da-f]{16})-([\da-f]{2})(-|$)/;

export interface TraceContext {
  traceparent: string;
  tracestate?: string;
}

const api = loadApi();

export function currentTrace(): TraceContext | undefined {
  const span = api?.trace.getSpanContext(api.context.active());
  if (!span || !api?.isSpanContextValid(span)) return undefined;
  return {
    traceparent: `00-${span.traceId}-${span.spanId}-${span.traceFlags.toString(16).padStart(2, "0")}`,
    tracestate: span.traceState?.serialize() || undefined,
  };
}

/** A projection has no `group`. */
export function inHandlerSpan(group: string | undefined, events: readonly Event[], handle: () => Promise<unknown>): Promise<unknown> {
  if (!api) return handle();
  const { trace, createTraceState, isSpanContextValid, ROOT_CONTEXT, SpanKind, SpanStatusCode } = api;
  const links = new Map<string, OpenTelemetry.Link>();
  for (const { metadata: { traceparent, tracestate } } of events) {
    if (typeof traceparent !== "string") continue;
    const [, traceId = "", spanId = "", flags = ""] = TRACEPARENT.exec(traceparent) ?? [];
    const traceState = typeof tracestate === "string" ? createTraceState(tracestate) : undefined;
    const context = { traceId, spanId, traceFlags: parseInt(flags, 16), traceState, isRemote: true };
    if (isSpanContextValid(context)) links.set(traceparent, { context });
  }
  const attributes = {
    "messaging.system": "sierradb",
    "messaging.operation.name": "process",
    "messaging.operation.type": "process",
    "messaging.consumer.group.name": group,
  };
  const options = { kind: SpanKind.CONSUMER, links: [...links.values()], attributes };
  return trace.getTracer("sierradb").startActiveSpan(`process ${group ?? "projection"}`, options, ROOT_CONTEXT, async (span) => {
    try {
      await handle();
    } catch (error) {
      span.setAttribute("error.type", errorType(error));
      span.setStatus({ code: SpanStatusCode.ERROR, message: errorType(error) });
      throw error;
    } finally {
      span.end();
    }
  });
}

function loadApi(): typeof OpenTelemetry | undefined {
  try {
    // eslint-disable-next-line @typescript-eslint/no-require-imports -- Jest refuses import() by default.
    return require("@opentelemetry/api");
  } catch {
    return undefined; // The dependency is optional.
  }
}
