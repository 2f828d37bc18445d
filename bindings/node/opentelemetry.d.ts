/** The part of OpenTelemetry's `Span` that the client uses. */
export interface Span {
  setAttribute(name: string, value: string | number): unknown
  setStatus(status: { code: number }): unknown
  end(): void
}

/** The part of OpenTelemetry's `Tracer` that the client uses. */
export interface Tracer {
  startSpan(name: string, options: { kind: number; attributes: Record<string, string> }): Span
}

/** `trace` of `@opentelemetry/api`, or a tracer provider. */
export interface TracerProvider {
  getTracer(name: string, version?: string): Tracer
}

/**
 * Records a span for each call of every client in this thread, without keys, values or error
 * messages. Calling it again replaces the provider.
 *
 * ```js
 * import { trace } from '@opentelemetry/api'
 * instrument(trace)
 * ```
 */
export declare function instrument(provider: TracerProvider): void

/** Stops tracing. Calls in flight still finish their spans. */
export declare function uninstrument(): void
