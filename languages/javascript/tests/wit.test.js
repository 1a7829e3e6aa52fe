import assert from 'node:assert/strict';
import test from 'node:test';
import { parseWit } from '../build/wit.mjs';
import { coreSignature, layoutOf } from '../runtime/host/layout.js';

const WORLD = `package test:root;

world root {
  import test:shapes/base@1.0.0;
  import test:shapes/canvas@1.0.0;
}
package test:shapes@1.0.0 {
  interface base {
    /// A comment with a { brace.
    record point {
      visible: bool,
      x: f64,
      %type: u16,
    }
    variant size {
      none,
      pixels(u32),
      ratio(f32),
      large(tuple<u64, u8>),
    }
  }
  interface canvas {
    use base.{point as corner, size};
    flags style { bold, italic }
    resource pen {
      constructor(style: style);
      @since(version = 1.0.0)
      draw: func(at: corner, size: option<size>) -> result<_, string>;
      count: static func() -> result;
    }
    many: func(a: tuple<corner, corner, corner>, b: tuple<corner, corner, corner>) -> list<pen>;
  }
}`;

const { interfaces, types } = parseWit(WORLD);

test('functions have the core signatures of the canonical ABI', () => {
  const signatures = interfaces['test:shapes/canvas'].functions.map((item) => [item.field, coreSignature(item, types)]);
  assert.deepEqual(Object.fromEntries(signatures), {
    '[constructor]pen': 'i>i',
    '[method]pen.draw': 'iidiiiIii>',
    '[static]pen.count': '>i',
    many: 'ii>',
  });
});

test('fields and payloads are aligned', () => {
  const point = layoutOf('test:shapes/canvas#corner', types);
  assert.deepEqual([point.names, point.offsets, point.size], [['visible', 'x', 'type'], [0, 8, 16], 24]);
  const size = layoutOf('test:shapes/base#size', types);
  assert.deepEqual([size.payloadOffset, size.size], [8, 24]);
});

test('unsupported imports are rejected', () => {
  assert.throws(() => parseWit(WORLD.replace('many: func', 'many: async func')), /async functions are not supported/);
  assert.throws(() => parseWit(WORLD.replace('import test:shapes/base@1.0.0', 'import log: func()')), /import log/);
});
