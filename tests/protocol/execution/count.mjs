// Runs metered modules in V8 on an empty store, and prints the work of each.
//
// Usage: node count.mjs [MODULE INSTANCE_WORK]...
//
// The imports follow src/guest/interface.md, and share no code with Quorate.

import { readFileSync } from 'node:fs';
import { basename } from 'node:path';

const MAX_WORK = 50_000_000n;
const IMPORT = 500;
const LOOKUP = 1_500;

/** The call has ended, in whichever way. */
class End extends Error {}

function require(condition) {
  if (!condition) throw new End();
}

function count(module, instanceWork) {
  // Bytes are kept as Latin-1 strings, which compare like bytes.
  const keys = new Map();
  const changed = new Set();
  let writtenBytes = 0;
  let held = '';

  const memory = () => Buffer.from(exports.memory.buffer);
  const pay = (work) => {
    exports.work.value -= BigInt(work);
    require(exports.work.value >= 0n);
  };
  const hold = (bytes) => {
    held = bytes ?? '';
    pay(held.length);
    return bytes?.length ?? -1;
  };
  const requireKey = (key) => require(key.length >= 1 && key.length <= 512);
  const change = (key) => {
    requireKey(key);
    changed.add(key);
    require(changed.size <= 1_000 && writtenBytes <= 4 << 20);
  };
  /** An import whose arguments are pairs of an address and a length. */
  const withBytes = (serve) => (...numbers) => {
    pay(IMPORT);
    const parts = [];
    for (let index = 0; index < numbers.length; index += 2) {
      const start = numbers[index] >>> 0;
      const end = start + (numbers[index + 1] >>> 0);
      require(end <= memory().length);
      parts.push(memory().toString('latin1', start, end));
    }
    parts.forEach((part) => pay(part.length));
    return serve(...parts);
  };
  const end = withBytes(() => require(false));
  const unknownFact = withBytes(() => {
    pay(LOOKUP);
    return hold(null);
  });

  const quorate = {
    input: withBytes(() => hold('pa')),
    caller: withBytes(() => hold('acme')),
    prefix: unknownFact,
    cluster: unknownFact,
    parties: unknownFact,
    client: unknownFact,
    // No sample's work depends on the results of these two.
    sha256: withBytes((bytes) => {
      pay(500 + 4 * bytes.length);
      return hold('h'.repeat(32));
    }),
    verify_ed25519: withBytes((_key, message) => pay(60_000 + 4 * message.length)),
    time: withBytes(() => 60_000_000n),
    get: withBytes((key) => {
      requireKey(key);
      pay(LOOKUP);
      return hold(keys.get(key));
    }),
    next: withBytes((key) => {
      pay(LOOKUP);
      return hold([...keys.keys()].sort().find((other) => other > key));
    }),
    take: (address) => {
      pay(IMPORT);
      require((address >>> 0) + held.length <= memory().length);
      memory().write(held, address >>> 0, 'latin1');
      held = '';
    },
    put: withBytes((key, value) => {
      require(value.length <= 1 << 20);
      writtenBytes += value.length;
      change(key);
      keys.set(key, value);
    }),
    delete: withBytes((key) => {
      change(key);
      keys.delete(key);
    }),
    log: withBytes(() => {}),
    reply: end,
    refuse: end,
    panic: end,
  };

  const { exports } = new WebAssembly.Instance(new WebAssembly.Module(module), { quorate });
  exports.work.value = MAX_WORK - instanceWork;
  try {
    exports._initialize?.();
    exports.call();
  } catch (error) {
    if (!(error instanceof End || error instanceof WebAssembly.RuntimeError)) throw error;
  }
  return exports.work.value < 0n ? MAX_WORK : MAX_WORK - exports.work.value;
}

const words = process.argv.slice(2);
while (words.length > 0) {
  const [path, instanceWork] = words.splice(0, 2);
  console.log(`${basename(path)} ${count(readFileSync(path), BigInt(instanceWork))}`);
}
