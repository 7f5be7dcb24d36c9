// Validates the untrusted parts of a request.

export class HttpError extends Error {
  readonly status: number;

  constructor(status: number, message: string) {
    super(message);
    this.status = status;
  }
}

function field(source: unknown, name: string): unknown {
  return typeof source === 'object' && source !== null ? Reflect.get(source, name) : undefined;
}

export function text(source: unknown, name: string, fallback?: string): string {
  const value = field(source, name) ?? fallback;
  if (typeof value === 'string' && (value !== '' || fallback === '')) return value;
  throw new HttpError(422, `${name} must be a non-empty string`);
}

/** Also accepts digits in a string, as in a query. */
export function integer(source: unknown, name: string, min: number, max: number, fallback?: number): number {
  const given = field(source, name) ?? fallback;
  const value = typeof given === 'string' && /^\d+$/.test(given) ? Number(given) : given;
  if (typeof value === 'number' && Number.isInteger(value) && value >= min && value <= max) return value;
  throw new HttpError(422, `${name} must be an integer from ${min} to ${max}`);
}
