/** The JSON codec writes the bytes that the other clients write, and loses nothing silently. */

import assert from 'node:assert/strict';
import { it } from 'node:test';

import { codecs } from 'quorate';

const json = codecs.json<unknown>();

it('names are sorted by code point at every depth, also those that look like numbers', () => {
  const value = { b: [{ z: 1, y: null }], '😀': 1, '～': 2, 10: 'é', 9: true, a: {}, ab: [] };
  assert.equal(json.encode(value), '{"10":"é","9":true,"a":{},"ab":[],"b":[{"y":null,"z":1}],"～":2,"😀":1}');
});

it('dates, undefined and shared objects are written as by JSON.stringify', () => {
  const shared = { a: Object(1) };
  const value = { a: new Date(0), b: undefined, c: [undefined, () => 1], d: shared, e: shared, f: -0, g: '"\n\ud800' };
  assert.equal(json.encode(value), JSON.stringify(value));
});

it('what JSON cannot hold is refused', () => {
  const circle: unknown[] = [];
  circle.push(circle);
  for (const value of [undefined, { a: Number.NaN }, [Infinity], new Map([[1, 2]]), { a: new Set() }, circle]) {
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
