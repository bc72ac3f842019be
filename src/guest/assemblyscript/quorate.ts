// Write a program for Quorate: rules for the keys under a prefix, which every replica enforces.
//
// A program exports a function `call`. Its changes take effect together if it returns or calls `reply`. If it calls
// `refuse` or fails an assertion, nothing changes.
//
// All keys are relative to the program's prefix, and have 1 to 512 bytes. Reads see the changes of the same call.
// Keys are text. Values, input and output are text too, except in the functions whose names end in `Bytes`.
//
// Each call starts with fresh memory. So asconfig.json selects the runtime that never frees any.

// An import that finds bytes returns their length, or -1, and holds them for `take`.
@external("quorate", "input") declare function findInput(): i32;
@external("quorate", "caller") declare function findCaller(): i32;
@external("quorate", "time") declare function agreedTime(): i64;
@external("quorate", "get") declare function findValue(key: ArrayBuffer, length: i32): i32;
@external("quorate", "next") declare function findNextKey(key: ArrayBuffer, length: i32): i32;
@external("quorate", "take") declare function takeHeld(target: ArrayBuffer): void;
@external("quorate", "put") declare function putValue(key: ArrayBuffer, length: i32, value: ArrayBuffer, valueLength: i32): void;
@external("quorate", "delete") declare function deleteKey(key: ArrayBuffer, length: i32): void;
@external("quorate", "log") declare function logLine(line: ArrayBuffer, length: i32): void;
@external("quorate", "reply") declare function endWithOutput(output: ArrayBuffer, length: i32): void;
@external("quorate", "refuse") declare function endWithRefusal(reason: ArrayBuffer, length: i32): void;
@external("quorate", "panic") declare function endWithPanic(message: ArrayBuffer, length: i32): void;

/** Copies the bytes that the latest import has found. */
function take(length: i32): ArrayBuffer | null {
  if (length < 0) return null;
  const bytes = new ArrayBuffer(length);
  takeHeld(bytes);
  return bytes;
}

function toText(bytes: ArrayBuffer | null): string | null {
  return bytes ? String.UTF8.decode(bytes) : null;
}

export function inputBytes(): ArrayBuffer {
  return take(findInput())!;
}

export function input(): string {
  return String.UTF8.decode(inputBytes());
}

/** The name of the party whose client has signed the call. */
export function caller(): string {
  return toText(take(findCaller()))!;
}

/** The agreed time, in microseconds since the Unix epoch. A faulty primary can shift it by some seconds. */
export function time(): i64 {
  return agreedTime();
}

export function getBytes(key: string): ArrayBuffer | null {
  const bytes = String.UTF8.encode(key);
  return take(findValue(bytes, bytes.byteLength));
}

/** The value of a key; null if it does not exist. */
export function get(key: string): string | null {
  return toText(getBytes(key));
}

export function putBytes(key: string, value: ArrayBuffer): void {
  const bytes = String.UTF8.encode(key);
  putValue(bytes, bytes.byteLength, value, value.byteLength);
}

export function put(key: string, value: string): void {
  putBytes(key, String.UTF8.encode(value));
}

/** Deletes a key, if it exists. */
export function remove(key: string): void {
  const bytes = String.UTF8.encode(key);
  deleteKey(bytes, bytes.byteLength);
}

/** The first key after this one; null if there is none. After the empty text comes the very first key. */
export function next(key: string): string | null {
  const bytes = String.UTF8.encode(key);
  return toText(take(findNextKey(bytes, bytes.byteLength)));
}

/** The keys that begin with this text, in order. */
export function keys(prefix: string): string[] {
  const found: string[] = [];
  if (prefix != "" && getBytes(prefix)) found.push(prefix);
  let latest = prefix;
  while (true) {
    const key = next(latest);
    if (!key || !key.startsWith(prefix)) return found;
    found.push(key);
    latest = key;
  }
}

/** Writes a line that `quorate program run` shows. Replicas ignore it, but count its work. */
export function log(line: string): void {
  const bytes = String.UTF8.encode(line);
  logLine(bytes, bytes.byteLength);
}

export function replyBytes(output: ArrayBuffer): void {
  endWithOutput(output, output.byteLength);
}

/** Ends the call with all its changes. It does not return. */
export function reply(output: string): void {
  replyBytes(String.UTF8.encode(output));
}

/** Ends the call without any change. It does not return. */
export function refuse(reason: string): void {
  const bytes = String.UTF8.encode(reason);
  endWithRefusal(bytes, bytes.byteLength);
}

/** The compiler calls this for a failed assertion and for `throw`. See asconfig.json. */
export function abort(message: string | null, file: string | null, line: u32, column: u32): void {
  const bytes = String.UTF8.encode(`${message ? message : "abort"} at ${file ? file : "?"}:${line}:${column}`);
  endWithPanic(bytes, bytes.byteLength);
}
