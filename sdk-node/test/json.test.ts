/** The JSON codec writes the bytes that the other clients write, and loses nothing silently. */

import assert from 'node:assert/strict';
import { it } from 'node:test';

import { codecs } from 'quorate';

const json = codecs.json<unknown>();

it('names are sorted by code point at every depth, also those that look like numbers', () => {
  const value = { b: [{ z: 1, y: null }], '😀': 1, '～': 2, 10: 'é', 9: true, a: {}, ab: [] };
  assert.equal(json.encode(value), '{"10":"é","9":true,"a":{},"ab":[],"b":[{"y":null,"z":1}],"～":2,"😀":1}');
});

it('dates, undefined properties and shared objects are written as by JSON.stringify', () => {
  const shared = { a: Object(1) };
  const value = { a: new Date(0), b: undefined, d: shared, e: shared, f: -0, g: '"\n\ud800' };
  assert.equal(json.encode(value), JSON.stringify(value));
});

it('what JSON cannot hold is refused', () => {
  const circle: unknown[] = [];
  circle.push(circle);
  class Private {
    readonly #count = 1;
    count(): number {
      return this.#count;
    }
  }
  const nulls = [undefined, { a: Number.NaN }, [Infinity], [undefined], new Array(1), new Date(Number.NaN)];
  const emptied = [
    new Map([[1, 2]]),
    { a: new Set() },
    /a/,
    new Error('a'),
    new Private(),
    { a: () => 1 },
    { a: Symbol() },
  ];
  const bytes = [Buffer.from('a'), new Uint8Array(1), new ArrayBuffer(1)];
  for (const value of [...nulls, ...emptied, ...bytes, circle]) {
    assert.throws(() => json.encode(value), TypeError);
  }
});

it('integers are exact up to the last safe one, and beyond it only as bigints', () => {
  const safe = '[9007199254740991,-9007199254740991,"\\"9007199254740993",0.12345678901234568]';
  assert.deepEqual(json.decode(Buffer.from(safe)), JSON.parse(safe));
  const exact = codecs.json<unknown>(undefined, { bigint: true });
  for (const id of [2n ** 53n, -(2n ** 53n), 2n ** 64n + 1n]) {
    const bytes = Buffer.from(json.encode({ id, small: 1 }));
    assert.throws(() => json.decode(bytes), /bigint: true/);
    assert.deepEqual(exact.decode(bytes), { id, small: 1 });
  }
});

it('a large floating-point number comes back as it was written', () => {
  const value = [2 ** 53, -(2 ** 60), 1e20, 1.5e300];
  assert.deepEqual(json.decode(Buffer.from(json.encode(value))), value);
});

it('ordinary floats are numbers, and one that would be rounded needs a choice', () => {
  const ordinary = '[0.1,1e-7,1.50,1E+2,0.30000000000000004,5e-324,1.7976931348623157e308,1.000000000000000000,0e999]';
  assert.deepEqual(json.decode(Buffer.from(ordinary)), JSON.parse(ordinary));
  const exact = codecs.json<unknown>(undefined, { numbers: 'decimal' });
  for (const number of ['12345678.123456789012', '9007199254740993.0', '1e400', '-1e-400']) {
    const bytes = Buffer.from(`[${number},0.1]`);
    assert.throws(() => json.decode(bytes), /numbers: 'decimal'/);
    assert.deepEqual(exact.decode(bytes), [new codecs.Decimal(number), 0.1]);
    assert.equal(json.encode(exact.decode(bytes)), String(bytes));
  }
  assert.equal(codecs.json(undefined, { numbers: 'float' }).decode(Buffer.from('0.10000000000000000001')), 0.1);
  assert.throws(() => Number(new codecs.Decimal('1')), /no arithmetic/);
});

it('every character is escaped as by JSON.stringify, in names and in values', () => {
  for (const code of [...Array(0x100).keys(), 0x2028, 0xd7ff, 0xd800, 0xdfff, 0xe000, 0x1f600]) {
    const text = String.fromCodePoint(code);
    assert.equal(json.encode({ [text]: [text] }), JSON.stringify({ [text]: [text] }));
  }
});

it('a document whose long numbers are all exact is parsed without a reviver', (context) => {
  const value = { id: '12345678901234567890', path: '\\', share: 1 / 7 };
  const bytes = Buffer.from(json.encode(value));
  const parse = context.mock.method(JSON, 'parse');
  assert.deepEqual(json.decode(bytes), value);
  const argumentCounts = parse.mock.calls.map((call) => call.arguments.length);
  assert.deepEqual(argumentCounts, [1]);
});
