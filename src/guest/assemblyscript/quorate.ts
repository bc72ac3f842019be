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
@external("quorate", "client") declare function findClient(): i32;
@external("quorate", "parties") declare function findParties(): i32;
@external("quorate", "prefix") declare function findPrefix(): i32;
@external("quorate", "cluster") declare function findCluster(): i32;
@external("quorate", "sha256") declare function findDigest(bytes: ArrayBuffer, length: i32): i32;
@external("quorate", "verify_ed25519") declare function checkSignature(
  key: ArrayBuffer, keyLength: i32, message: ArrayBuffer, messageLength: i32, signature: ArrayBuffer, signatureLength: i32): i32;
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

/** The name of that client. No other client of the cluster ever has it. */
export function client(): string {
  return toText(take(findClient()))!;
}

/** The names of the current parties, in alphabetical order. */
export function parties(): string[] {
  return toText(take(findParties()))!.split(" ");
}

/** Whether this is the name of a current party. It compares bytes, because `parties` takes far more work. */
export function isParty(name: string): bool {
  const wanted = String.UTF8.encode(name);
  const names = take(findParties())!;
  const bytes = changetype<usize>(names);
  for (let start = 0, end = 0; end <= names.byteLength; end++) {
    if (end < names.byteLength && load<u8>(bytes + end) != 0x20) continue;
    if (end - start == wanted.byteLength && hasAt(names, start, wanted)) return true;
    start = end + 1;
  }
  return false;
}

function hasAt(whole: ArrayBuffer, start: i32, part: ArrayBuffer): bool {
  if (start + part.byteLength > whole.byteLength) return false;
  return memory.compare(changetype<usize>(whole) + start, changetype<usize>(part), part.byteLength) == 0;
}

/** The prefix at which this program is installed. */
export function prefix(): ArrayBuffer {
  return take(findPrefix())!;
}

/** The 32 bytes of the cluster's id. A restore gives the cluster a new one. */
export function cluster(): ArrayBuffer {
  return take(findCluster())!;
}

export function sha256(bytes: ArrayBuffer): ArrayBuffer {
  return take(findDigest(bytes, bytes.byteLength))!;
}

/**
 * Whether this is an Ed25519 signature of the message, by the replicas' own rules (ZIP 215). False if the key or the signature
 * has a wrong size.
 *
 * Anybody can send a signed message again, also to another copy of the program. So let it name the cluster, the prefix, and
 * something that makes it valid only once.
 */
export function verifyEd25519(key: ArrayBuffer, message: ArrayBuffer, signature: ArrayBuffer): bool {
  return checkSignature(key, key.byteLength, message, message.byteLength, signature, signature.byteLength) == 1;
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

const KEPT_CALLS: u64 = 64;

// The record of a call has its number, the digest of its input, and its output, as in the library for Rust.
const DIGEST_AT = 8;
const OUTPUT_AT = 40;

/**
 * Runs the input at most once, however often its client sends it, and replies with the result. It does not return.
 *
 * After a timeout, a caller does not know whether its call was executed. So each client counts its calls, and puts the number
 * in front: `#7 transfer bolt 70`. If that input comes again, it changes nothing, and gets the first output. An input without a
 * number is simply run. `run` must return its output, and not call `reply`.
 *
 * This keeps 64 keys for each client, under `calls/`. Number 71 replaces number 7, which fails from then on. So keep the
 * numbers of a client's open calls less than 64 apart.
 */
export function once(run: (command: string) => string): void {
  const bytes = inputBytes();
  const text = String.UTF8.decode(bytes);
  if (!text.startsWith("#")) reply(run(text));
  const space = text.indexOf(" ");
  const digits = text.substring(1, space);
  const serial = U64.parseInt(digits, 10);
  if (serial.toString() != digits) refuse("expected '#NUMBER COMMAND'");

  const key = "calls/" + client() + "/" + (serial % KEPT_CALLS).toString();
  const digest = sha256(bytes);
  const earlier = getBytes(key);
  if (earlier && bswap(load<u64>(changetype<usize>(earlier))) >= serial) {
    // The call may have been executed long ago, so it must not get the receipt of a refusal.
    if (!hasAt(earlier, DIGEST_AT, digest)) throw new Error("this number is too old, or was used for another call");
    replyBytes(earlier.slice(OUTPUT_AT));
  }

  const output = String.UTF8.encode(run(text.substring(space + 1)));
  const record = new ArrayBuffer(OUTPUT_AT + output.byteLength);
  store<u64>(changetype<usize>(record), bswap(serial));
  memory.copy(changetype<usize>(record) + DIGEST_AT, changetype<usize>(digest), digest.byteLength);
  memory.copy(changetype<usize>(record) + OUTPUT_AT, changetype<usize>(output), output.byteLength);
  putBytes(key, record);
  replyBytes(output);
}

/** The compiler calls this for a failed assertion and for `throw`. See asconfig.json. */
export function abort(message: string | null, file: string | null, line: u32, column: u32): void {
  const bytes = String.UTF8.encode(`${message ? message : "abort"} at ${file ? file : "?"}:${line}:${column}`);
  endWithPanic(bytes, bytes.byteLength);
}
